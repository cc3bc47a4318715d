"""Containers on machines with firewalls, host names and older kernels."""

import json
import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cluster.hosts.site import advice, form_cluster, machines
from tests.containers.engine import small_flask_image, write_files
from tests.deploy.programs import run
from tests.integration.features.notify.servers import serving
from tests.support.tunnels import server
from tests.support.tunnels.client import WebSocket, checksum, upload

LINUX_6_1 = """#define _GNU_SOURCE
#include <dlfcn.h>
enum { CREATE_RULESET = 444, ASK_VERSION = 1, LANDLOCK_OF_6_1 = 2 };
typedef long (*Syscall)(long, ...);
long syscall(long number, long a1, long a2, long a3, long a4, long a5, long a6) {
    Syscall real = (Syscall) dlsym(RTLD_NEXT, "syscall");
    int asks_version = number == CREATE_RULESET && (int) a3 == ASK_VERSION;
    return asks_version ? LANDLOCK_OF_6_1 : real(number, a1, a2, a3, a4, a5, a6);
}
"""
CALLER = """import urllib.request
import flask
app = flask.Flask(__name__)

@app.get("/<int:port>")
def call(port):
    try:
        return str(urllib.request.urlopen(f"http://localhost:{port}/200", timeout=20).status)
    except OSError:
        return "refused"
"""


def test_websockets_and_large_uploads_need_only_the_documented_port(python314):
    with machines("ml-a", "ml-b", "ml-c") as (a, b, c):
        form_cluster(a, b, c)
        dockerfile = f"FROM {python314}\nCOPY server.py .\nCMD python server.py $PORT\n"
        write_files(a.home / "live", {"Dockerfile": dockerfile, "server.py": Path(server.__file__).read_text()})
        a.run("idunno deploy live live --container --require ml-b")
        for machine in (a, b, c):
            assert machine.call(upload, 8000, "/web/live/", 70) == (200, checksum(70))
            with machine.call(WebSocket, 8000, "/web/live/") as socket:
                assert (socket.status, socket.file.read(2)) == (101, b"hi")
                if machine is c:  # the check leaves open links alone
                    findings = json.loads(c.run("idunno doctor --json"))["findings"]
                    assert [one["level"] for one in findings if one["check"] == "gateway links"] == ["ok"]
                socket.socket.sendall(b"ping")
                assert socket.file.read(4) == b"ping"


@pytest.mark.core
def test_an_older_kernel_offers_a_container_which_gets_only_its_port(tmp_path):
    run("cc", "-shared", "-fPIC", "-xc", "-", "-o", tmp_path / "kernel.so", input=LINUX_6_1)
    with machines("ml-a", "laptop") as (a, laptop), ExitStack() as stack:
        a.variables["LD_PRELOAD"] = str(tmp_path / "kernel.so")
        form_cluster(a)
        granted, other = (a.call(stack.enter_context, serving())[0].partition(":")[2] for _ in range(2))
        laptop.run(f"idunno login ml-a:7400 --name ana --token {a.run('idunno token new --role user')}")
        a.run(f"idunno network grant ana {granted}")
        findings = json.loads(a.run("idunno doctor --json"))["findings"]
        assert ["--container" in one["next"] for one in findings if one["check"] == "sandbox"] == [True]

        dockerfile = f'FROM {small_flask_image()}\nCOPY . .\nEXPOSE 5000\nCMD ["flask", "run"]\n'
        write_files(laptop.home / "shop", {"Dockerfile": dockerfile, "app.py": CALLER, "requirements.txt": "flask\n"})
        offered = advice(laptop.refusal(f"idunno deploy shop shop --network {granted}"), "idunno deploy")
        planned = json.loads(laptop.run(f"idunno deploy shop shop --network {granted} --dry-run --json"))
        assert "--container" in advice(planned["hint"], "idunno deploy")
        assert json.loads(a.run("idunno ls --json")) == json.loads(a.run("idunno models --json")) == []

        a.restart_with(re.search(r'set (containers = "\w+")', laptop.refusal(offered))[1])  # she is no admin
        laptop.run(offered)
        assert [a.run(f"curl -sS localhost:8000/web/shop/{port}") for port in (granted, other)] == ["200", "refused"]
