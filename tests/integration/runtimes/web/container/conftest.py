"""Loads a container's version in this process, with a local server in place of the container."""

import queue
import socket
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
import uvloop

from idunno.models.hosted.containers import Container
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.interface import Setup
from idunno.models.kinds.launch import Launch
from idunno.runtimes.web.container import app
from idunno.runtimes.web.container.load import load_container

SERVER = ("-S", str(Path(__file__).with_name("server.py")))


class FakeContainer:
    """An AppContainer that runs Python, with its port as the last argument."""

    linked_ports = ()
    has_gpus = keeps_files = False
    threads_variable = failure = ""

    def __init__(self):
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.ends = queue.Queue()  # the runner's, with reason and status

    def start(self, variables, settings, own_ports=(), threads=0, *, migrates=True):
        self.variables = variables
        self.process = subprocess.Popen([sys.executable, *settings.command, str(self.port)], env=variables)

    def listening(self):
        address = "::1" if "IPV6" in self.variables else "127.0.0.1", self.port
        with suppress(OSError), socket.create_connection(address, 5):
            return [address]
        return []

    def cpu_s(self):
        return 0.0

    def ignores_its_gpus(self):
        return False

    def wait(self, timeout_s=None):
        with suppress(subprocess.TimeoutExpired):
            status = self.process.wait(timeout_s)
            return status if status >= 0 else 128 - status

    def stop(self, timeout_s):
        self.process.terminate()
        self.wait(timeout_s)


@pytest.fixture
def container(monkeypatch):
    fake = FakeContainer()
    monkeypatch.setattr(app, "end_process", lambda *how: fake.ends.put(how))
    return fake


@pytest.fixture
def _loop(monkeypatch):
    """A runner's loop ends only with its process."""
    loop, stopped = uvloop.new_event_loop(), threading.Event()

    def run_forever():
        uvloop.Loop.run_forever(loop)
        stopped.set()

    monkeypatch.setattr(loop, "run_forever", run_forever)
    monkeypatch.setattr("idunno.runtimes.web.container.load.uvloop", SimpleNamespace(new_event_loop=lambda: loop))
    yield
    loop.call_soon_threadsafe(loop.stop)
    assert stopped.wait(30)
    loop.close()


@pytest.fixture
def load(tmp_path, container, _loop):
    apps = []

    def load(command=SERVER, route="/predict", toml="", exposed=(container.port,), **variables):
        settings = Container("0" * 64, "amd64", command, exposed=exposed)
        (tmp_path / ENTRY).write_bytes(msgspec.json.encode({"launch": Launch(route=route, container=settings)}))
        (tmp_path / "model.toml").write_text(toml)
        predictor = load_container(Setup(tmp_path, tmp_path, variables=variables), settings, container)
        apps.append(predictor.web)
        return predictor

    yield load
    for one in apps:
        one.close()
    container.process.kill()
    container.process.wait()
