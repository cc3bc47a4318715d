"""Writes an app of the matrix, starts its own server, and collects its responses."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import requests

from tests.cluster.harness import free_ports

CLIENTS, ROWS = 8, 48
PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
DECLARATIONS = {
    "Procfile": "web: {}\n",
    "start.sh": "#!/bin/sh\nset -e\n{}\n",
    "Dockerfile": f"FROM python:{PYTHON}-slim\nWORKDIR /app\nCOPY . .\nRUN pip install -r requirements.txt\nCMD {{}}\n",
}


def write(app, folder):
    declared = {app.declared_in: DECLARATIONS[app.declared_in].format(app.command)} if app.declared_in else {}
    for name, text in {"requirements.txt": "", **app.files, **declared}.items():  # it has the node's packages
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


@contextmanager
def own_server(app, folder):
    port = free_ports(1)
    env = {"PORT": str(port), "HOME": str(folder), "PATH": f"{os.path.dirname(sys.executable)}:{os.defpath}"}
    with subprocess.Popen(["sh", "-c", app.command], cwd=folder, env=env, start_new_session=True) as server:
        try:
            yield port
        finally:
            os.killpg(server.pid, signal.SIGKILL)


def responses(base, paths):
    """Links to the app itself are compared without its address."""

    def post(x):
        return requests.post(f"{base}/predict", json={"x": x}, timeout=60).json()["y"]

    def get(path):
        response = requests.get(base + path, timeout=60)
        return path, response.status_code, response.text.replace(base, "")

    with ThreadPoolExecutor(CLIENTS) as clients:
        return list(clients.map(post, range(ROWS))), list(clients.map(get, paths))
