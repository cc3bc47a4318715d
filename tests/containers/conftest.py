"""Fixtures of the tests that need Podman. `.ci/run` runs those with the mark `core`."""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from tests.cluster.harness import Cluster, free_ports, is_listening, until
from tests.containers import engine as engines
from tests.containers.engine import Engine, program


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item):
    report = yield
    if report.skipped and item.get_closest_marker("core"):
        report.outcome, report.longrepr = "failed", f"a test of the core must not be skipped: {report.longrepr}"
    return report


@pytest.fixture(scope="session", autouse=True)
def engine() -> Iterator[Engine]:
    """Every `podman` that a test or its commands start uses it."""
    engines.busybox_image()  # it creates the store that this one reads
    own = Engine(Path(tempfile.mkdtemp(prefix="idunno-engine-")))  # Podman refuses a long path
    with patch.dict(os.environ, own.variables):
        yield own
    own.remove()


@pytest.fixture(scope="session")
def busybox() -> str:
    """The name of a tiny image. `FROM busybox` finds it too."""
    return engines.busybox_image()


@pytest.fixture(scope="session")
def python314() -> str:
    """With it, `FROM python:3.14-slim` works."""
    return engines.python_image("3.14")


@pytest.fixture(scope="session")
def python38() -> str:
    """With it, `FROM python:3.8-slim` works. The core does without it."""
    return engines.python_image("3.8")


@pytest.fixture(scope="session")
def web() -> str:
    """The name of an image with Python 3.14, Flask, gunicorn, FastAPI and uvicorn."""
    return engines.web_image()


@pytest.fixture(scope="session")
def registry(engine: Engine) -> Iterator[str]:
    """HOST:PORT of a registry on loopback."""
    port = free_ports(1)
    address, settings = f"127.0.0.1:{port}", engine.folder / "registry.yml"
    settings.write_text(
        f"version: 0.1\nlog: {{level: error, accesslog: {{disabled: true}}}}\nhttp: {{addr: '{address}'}}\n"
        f"storage: {{filesystem: {{rootdirectory: '{engine.folder}/registry'}}}}\n"
    )
    engine.allow_plain_http(address)
    # It would read REGISTRY_AUTH_FILE as one of its settings.
    with subprocess.Popen([program("docker-registry"), "serve", settings], env={}) as server:
        try:
            until(lambda: is_listening(port), "the registry")
            yield address
        finally:
            server.kill()


@pytest.fixture(scope="session")
def cluster(engine: Engine) -> Iterator[Cluster]:
    """Two nodes that serve HTTP. Tests share them, so each uses its own names and kills no node."""
    shared = Cluster(2)
    for name in shared.names():
        shared.configure(name, http=f"127.0.0.1:{free_ports(1)}")
    with shared:
        yield shared


@pytest.fixture(scope="session")
def gateway(cluster: Cluster) -> str:
    """The URL of the shared cluster's first node, without a final slash."""
    return "http://" + until(lambda: cluster.members()[0]["http"], "the gateway")
