"""A change of code deploys without an engine, and gives the image that a build would."""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest
import yaml

import idunno
from idunno.models.fetched.layers import digests_of
from tests.cluster.harness import free_ports
from tests.cluster.membership.old_releases import PREVIOUS_COMMIT, Mixed, old_release
from tests.containers.client import generated
from tests.containers.client.making import make
from tests.containers.engine import CACHE, Engine, small_python_image, write_files
from tests.containers.production import guide

APP = """
import os, pathlib, wsgiref.simple_server
cache = pathlib.Path("/var/tmp/.cache/model/w.pt")
was_fetched = cache.exists()
cache.parent.mkdir(parents=True, exist_ok=True)
cache.write_text("weights")
def app(request, respond):
    respond("200 OK", [])
    path = pathlib.Path(request["PATH_INFO"])
    return [str(was_fetched).encode() if path.name == "fetched" else path.read_bytes()[:100] if path.exists() else b"-"]
wsgiref.simple_server.make_server("127.0.0.1", int(os.environ["PORT"]), app).serve_forever()
"""
PIP = "#!/bin/sh\ncat /proc/sys/kernel/random/uuid > /installed\n"
FIRST = {"container": True, "command": "python app.py"}


@pytest.fixture(scope="module")
def bases(engine):
    """Stand-ins for two Pythons that this client does not have."""
    generated.build_base(engine)
    for version in ("3.5", "3.6"):
        dockerfile = f"FROM {small_python_image()}\nCOPY pip /bin/\nRUN echo {version} > /python\n"
        engine.build(f"docker.io/library/python:{version}-slim", dockerfile, {"pip": PIP})


@pytest.fixture
def project(tmp_path, bases):
    files = {"app.py": APP, "requirements.txt": "flask\n", ".python-version": "3.6", "page.txt": "one"}
    return write_files(tmp_path / "site", {**files, "weights.bin": "w" * 2_000_000, "old.txt": "old"})


def deploy_without_engine(client, project, monkeypatch):
    """From a fresh checkout. Returns the bytes of the layers that it has sent."""
    checkout, sent = project.with_name("checkout"), [0]
    shutil.rmtree(checkout, ignore_errors=True)
    shutil.copytree(project, checkout, copy_function=shutil.copy)
    with monkeypatch.context() as runner:
        runner.setenv("PATH", os.devnull)
        client.deploy("built", checkout, sent=lambda done, total: sent.append(total))
    return max(sent)


@pytest.mark.parametrize("seed", [pytest.param(1, marks=pytest.mark.core), *range(2, 16)])
def test_its_image_equals_an_engines(bases, tmp_path, seed):
    generated.check_against_engine(tmp_path / "project", seed)


@pytest.mark.core
def test_a_change_keeps_the_packages_until_they_change_or_are_renewed(client, call, project, monkeypatch):
    client.deploy("built", project, **FIRST)
    installed = call("/installed")

    (project / "old.txt").unlink()
    assert deploy_without_engine(client, write_files(project, {"page.txt": "two"}), monkeypatch) < 100_000
    assert [call(path) for path in ("/app/page.txt", "/app/old.txt", "/installed")] == ["two", "-", installed]
    assert deploy_without_engine(client, write_files(project, {"weights.bin": "v" * 2_000_000}), monkeypatch) > 2e6
    assert deploy_without_engine(client, write_files(project, {"page.txt": "three"}), monkeypatch) < 100_000
    assert (call("/app/page.txt"), call("/app/weights.bin")) == ("three", "v" * 100)

    told = []
    client.deploy("built", project, rebuild=True, told=told.append)
    assert call("/installed") != installed
    assert any("python:3.6-slim" in line and line.startswith("warning") for line in told)  # no registry answers

    with pytest.raises(idunno.Unavailable, match="Podman or Docker"):
        deploy_without_engine(client, write_files(project, {"requirements.txt": "flask\nnumpy\n"}), monkeypatch)


def test_fetched_files_are_kept_until_they_are_dropped(client, call, project, monkeypatch):
    client.deploy("built", project, fetch=True, **FIRST)
    for page in ("two", "three"):
        assert deploy_without_engine(client, write_files(project, {"page.txt": page}), monkeypatch) < 100_000
        assert (call("/app/page.txt"), call("/fetched")) == (page, "True")
    client.deploy("built", write_files(project, {"requirements.txt": "numpy\n"}))
    assert call("/fetched") == "True"

    with monkeypatch.context() as runner:
        runner.setenv("PATH", os.devnull)
        client.deploy("built", project, fetch=False)
    assert call("/fetched") == "False"


def test_a_change_keeps_the_files_of_a_volume(client, call, project, monkeypatch):
    counting = "import os\nos.makedirs('data', exist_ok=True)\nwith open('data/starts', 'a') as file: file.write('x')"
    client.set_config("built", volumes=["data"])
    client.deploy("built", write_files(project, {"app.py": counting + APP}), **FIRST)
    assert deploy_without_engine(client, write_files(project, {"page.txt": "two"}), monkeypatch) < 100_000
    assert (call("/app/page.txt"), call("/app/data/starts")) == ("two", "xx")


def test_of_pushes_at_once_one_is_served_whole(cluster, client, call, project, monkeypatch):
    client.deploy("built", project, **FIRST)
    installed, pushes = call("/installed"), {}
    with monkeypatch.context() as runner:
        runner.setenv("PATH", os.devnull)
        for page in "abc":
            checkout = shutil.copytree(project, project.with_name(page))
            write_files(checkout, {"page.txt": page, "weights.bin": page * 2_000_000})
            pushes[page] = cluster.start("deploy", "built", str(checkout))
    errors = {page: push.communicate(timeout=180)[1] for page, push in pushes.items()}
    served = call("/app/page.txt")
    assert pushes[served].returncode == 0, errors
    assert (call("/app/weights.bin"), call("/installed")) == (served * 100, installed)


def test_nodes_of_the_previous_release_serve_a_change(call, project, monkeypatch):
    mixed, port = Mixed(1, old_release(PREVIOUS_COMMIT)), free_ports(1)
    with mixed:
        mixed.configure(http=f"127.0.0.1:{port}")
        mixed.restart("n1", mixed.old)
        with idunno.connect(mixed.directory) as client:
            client.deploy("built", project, **FIRST)
            assert deploy_without_engine(client, write_files(project, {"page.txt": "two"}), monkeypatch) < 100_000
            assert call("/app/page.txt", base=f"http://127.0.0.1:{port}/web/built") == "two"
        mixed.down()  # a node that is killed leaves its containers


def test_a_build_keeps_the_python_while_the_project_allows_it(client, call, project, tmp_path):
    client.deploy("built", project, **FIRST)
    (project / ".python-version").unlink()
    client.deploy("built", write_files(project, {"requirements.txt": "numpy\n"}))
    assert call("/python") == "3.6\n"

    declared = '[models.built]\npath = "site"\ncontainer = true\ncommand = "python app.py"'
    assert client.apply(write_files(tmp_path, {"cluster.toml": declared}) / "cluster.toml") == []

    client.deploy("built", write_files(project, {".python-version": "3.5"}))
    assert call("/python") == "3.5\n"


def test_the_guides_cache_keeps_the_steps_of_an_own_dockerfile(engine, busybox, tmp_path, monkeypatch):
    steps = yaml.safe_load(re.findall(r"(?s)```yaml\n(.*?)```", guide.TEXT)[1])
    restore, save = (step["run"] for step in steps if "run" in step)
    dockerfile = "FROM busybox\nRUN cat /proc/sys/kernel/random/uuid > /installed\nCOPY . /app\nCMD httpd\n"
    base, layers = engine.save(busybox, tmp_path / "base.tar"), []
    monkeypatch.setenv("HOME", str(tmp_path))
    for page in ("one", "two"):
        with empty_engine() as runner, patch.dict(os.environ, runner.variables):
            if not layers:
                runner.podman("load", "--input", base)
            runner.run("bash", "-ec", restore)
            image = make(write_files(tmp_path / "site", {"Dockerfile": dockerfile, "page": page}))
            runner.run("bash", "-ec", save)
        layers.append(digests_of(image.config_bytes))
    assert layers[0][:-1] == layers[1][:-1]
    assert layers[0][-1] != layers[1][-1]


@contextmanager
def empty_engine():
    engine = Engine(Path(tempfile.mkdtemp(prefix="idunno-engine-")))
    settings = engine.folder / "storage.conf"
    settings.write_text(settings.read_text().replace(f'"{CACHE}/store"', ""))
    try:
        yield engine
    finally:
        engine.remove()
