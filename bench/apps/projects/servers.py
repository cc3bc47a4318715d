"""The two ways to serve a project: its own tuned server, and a node."""

from __future__ import annotations

import asyncio
import hashlib
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from bench.apps.hosting import CORES, Server
from bench.apps.projects.listing import Project
from bench.support.online_load import HttpCluster, Workers
from idunno import connect_async
from idunno.scheduler.api.calls import LOAD, LoadModel

SERVER_PACKAGES = ("uvicorn", "uvloop", "httptools", "gunicorn")
UVICORN = "uvicorn --port {port} --loop uvloop --http httptools --no-access-log --log-level error"
GUNICORN = "gunicorn --bind 127.0.0.1:{port} --worker-class gthread --log-level error"
"""One thread that keeps connections open is faster than the default worker, and than several."""
ONE_THREAD = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1")
DEPLOY_S = 900


class Environment(NamedTuple):
    python: str
    pins: Path | None = None  # of all its packages but the servers


def environment_of(project: Project, keep: Path) -> Environment:
    """The project's virtual environment, which is made once."""
    if project.packages == []:
        return Environment(sys.executable)
    listed = Path(project.folder, "requirements.txt")
    wanted = " ".join(project.packages).encode() if project.packages else listed.read_bytes()
    folder = keep / "environments" / f"{project.name}-{hashlib.sha256(wanted).hexdigest()[:8]}"
    python, pins = str(folder / "bin/python"), folder / "requirements.txt"

    def pip(command: str, *words: str) -> bytes:
        program = ["uv", "pip", command, "--python", python]
        if shutil.which("uv") is None:
            program = [sys.executable, "-m", "pip", "--python", python, command]
        return subprocess.check_output([*program, *words], cwd=project.folder)

    if not pins.exists():
        subprocess.run([sys.executable, "-m", "venv", "--clear", "--without-pip", folder], check=True)
        pip("install", "--quiet", *(project.packages or ["-r", str(listed)]))
        frozen = pip("freeze")
        pip("install", "--quiet", *SERVER_PACKAGES, *frozen.decode().splitlines())
        pins.write_bytes(frozen)
    return Environment(python, pins)


@contextmanager
def copy_of(project: Project) -> Iterator[Path]:
    """Apps write into their folders."""
    with tempfile.TemporaryDirectory() as scratch:
        yield shutil.copytree(project.folder, Path(scratch, project.name), ignore=shutil.ignore_patterns(".git"))


@contextmanager
def own_server(project: Project, environment: Environment, port: int, log: Path) -> Iterator[int]:
    """Its first process. Like a node it has its own session, by which Linux may divide the CPU."""
    is_asgi = environment.pins is None or "starlette==" in environment.pins.read_text()
    line = project.server or f"{UVICORN if is_asgi else GUNICORN} {project.app}"
    command = [environment.python, "-m", *shlex.split(line.format(port=port))]
    variables = {**os.environ, **ONE_THREAD, "PYTHONPATH": project.app_dir, **project.variables}
    with (
        copy_of(project) as folder,
        log.open("wb") as out,
        subprocess.Popen(command, cwd=folder, env=variables, stdout=out, stderr=out, start_new_session=True) as server,
    ):
        try:
            yield server.pid
        finally:
            server.terminate()


@contextmanager
def own_workers(project: Project, environment: Environment, first_port: int, logs: Path) -> Iterator[Workers]:
    """The project's own server, once for each core."""
    with ExitStack() as stack:
        processes = {}
        for port in range(first_port, first_port + CORES):
            server = own_server(project, environment, port, logs / f"{project.name}-{port}.log")
            processes[f"http://127.0.0.1:{port}{project.path}"] = stack.enter_context(server)
        yield Workers([Server(url, process, *project.request()) for url, process in processes.items()])


class Node(HttpCluster):
    """One node whose directory stays, with the packages that it has installed."""

    def __init__(self, directory: Path, port: int) -> None:
        super().__init__(1, port)
        self.directory.rmdir()
        self.directory, self.home = directory, directory / "home"

    def __exit__(self, *_: object) -> None:
        self.down()

    @contextmanager
    def serving(self, project: Project, environment: Environment, *, accelerate: bool = True) -> Iterator[str]:
        """The app's URL. In the end it is unloaded, since an undeploy would drop its packages."""
        module, _, attribute = project.app.partition(":")
        app = project.app if project.app_dir == "." else f"{project.app_dir}/{module.replace('.', '/')}.py:{attribute}"
        flags = ["--web", app, "--route", project.path, "--yes", *project.deploy]
        flags += [f"--env={name}={value}" for name, value in project.variables.items()]
        with copy_of(project) as folder:
            if environment.pins is not None:
                flags += ["--requirements", str(shutil.copy(environment.pins, folder))]
            if not accelerate:
                settings = folder / "model.toml"
                settings.write_text("accelerate = false\n" + (settings.read_text() if settings.exists() else ""))
            self.json("deploy", project.name, str(folder), *flags, timeout_s=DEPLOY_S)
        try:
            yield f"http://{self.address('n1')}/web/{project.name}"
        finally:
            asyncio.run(self._unload(project.name))

    async def _unload(self, model: str) -> None:
        async with await connect_async(self.directory) as cluster:
            await cluster.session.call(LOAD, LoadModel(model, False, os.urandom(16).hex()), timeout_s=60)
