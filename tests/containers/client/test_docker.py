"""Deploys with Docker's real engine and BuildKit, for each of its image stores."""

from __future__ import annotations

import json
import os
import re

import pytest

from idunno.client.containers import images
from idunno.client.fetching import warming
from idunno.models.images.archive import read_archive
from tests.containers.client import generated
from tests.containers.docker import REGISTRY, STORES, docker, running_docker
from tests.containers.engine import small_python_image, write_files

SERVE = 'CMD ["httpd", "-f", "-p", "8080", "-h", "/www"]\nEXPOSE 8080\n'
DOCKERFILE = f"FROM busybox\nRUN mkdir /www && cat /proc/sys/kernel/random/uuid > /www/step\nCOPY . /www\n{SERVE}"
# The engine has no network, so a file that the app writes stands for its download.
APP = """
import json, os, pathlib, wsgiref.simple_server
cache = pathlib.Path(os.environ.get("CACHE", "/var/tmp/.cache"), "model")
was_fetched = (cache / "w.pt").exists()
cache.mkdir(parents=True, exist_ok=True)
(cache / "w.pt").write_text("weights")
def app(request, respond):
    respond("200 OK", [])
    return [json.dumps([was_fetched, (cache / "w.pt").stat().st_uid]).encode()]
wsgiref.simple_server.make_server("127.0.0.1", int(os.environ["PORT"]), app).serve_forever()
"""
ACCOUNT = "RUN echo app:x:1000:1000::/:/bin/sh >> /etc/passwd && echo app:x:1000: >> /etc/group"


def load(engine, image):
    archive = engine.save(image, engine.folder / "base.tar")
    docker("load", "--input", archive)
    archive.unlink()


@pytest.fixture(scope="module", params=STORES, autouse=True)
def daemon(request, engine, busybox):
    with running_docker(request.param):
        load(engine, busybox)
        yield
        assert docker("ps", "--all", "--quiet") == docker("volume", "ls", "--quiet") == ""
        assert "building-" not in docker("images")


@pytest.fixture(scope="module")
def python_base(daemon, engine):
    load(engine, small_python_image())
    docker("tag", small_python_image(), "python:3.14-slim")


def test_a_change_keeps_the_cached_steps_and_replaces_the_image(client, call, tmp_path):
    seen, told = [], []
    for page in ("one", "two"):
        write_files(tmp_path, {"Dockerfile": DOCKERFILE, "index.html": page})
        client.deploy("built", tmp_path, container=True, told=told.append)
        assert call() == page
        seen.append((call("/step"), len(docker("images", "--all", "--quiet").split())))
    assert seen[0] == seen[1]
    assert re.search(r"(?s)with docker.*sending \d of \d layers \(\d+ kB", "\n".join(told))


def test_the_layers_that_the_cluster_has_are_not_written(client, call, tmp_path, monkeypatch):
    sizes = []

    def measured(path, *arguments):
        sizes.append(path.stat().st_size)
        return read_archive(path, *arguments)

    monkeypatch.setattr(images, "read_archive", measured)
    dockerfile = f"FROM busybox\nCOPY weights /\nCOPY index.html /www/\n{SERVE}"
    write_files(tmp_path, {"Dockerfile": dockerfile, "weights": os.urandom(10**6)})
    for page in ("one", "two", "three"):
        client.deploy("built", write_files(tmp_path, {"index.html": page}), container=True)
        assert call() == page
    assert [size > 10**5 for size in sizes] == [True, False, False]


def test_a_target_is_built_with_its_arguments(client, call, tmp_path, monkeypatch):
    steps = "ARG MODEL=small\nENV MODEL=$MODEL\nRUN mkdir /www && echo -n $MODEL > /www/index.html\n"
    write_files(tmp_path, {"Dockerfile": f"FROM busybox AS cpu\n{steps}{SERVE}FROM cpu AS gpu\nRUN false"})
    monkeypatch.setenv("MODEL", "inherited")
    for arguments, model in (({"MODEL": "large"}, "large"), ({"MODEL": None}, "inherited"), ({}, "small")):
        client.deploy("built", tmp_path, container=True, target="cpu", build_args=arguments, reset_options=True)
        assert call() == model


def test_a_written_dockerfile_is_built(python_base, client, call, tmp_path):
    client.deploy(
        "built", write_files(tmp_path, {"app.py": APP}), container=True, command="python app.py", python="3.14"
    )
    assert json.loads(call()) == [False, 0]


@pytest.mark.parametrize("source", ["local", "pulled", "saved"])
def test_an_image_is_deployed_once(client, call, tmp_path, source):
    image = f"{REGISTRY}/page:{source}"
    docker("build", "--tag", image, write_files(tmp_path, {"Dockerfile": DOCKERFILE, "index.html": source}))
    if source == "pulled":
        docker("push", image)
        docker("rmi", image)
    elif source == "saved":
        docker("save", "--output", tmp_path / "saved.tar", image)
        image = "./saved.tar"
    (tmp_path / "cluster.toml").write_text(f'[models.built]\npath = "image:{image}"')
    client.apply(tmp_path / "cluster.toml")
    assert call() == source
    assert client.apply(tmp_path / "cluster.toml") == []


def test_a_built_hub_cache_turns_offline_mode_on(client, call, tmp_path):
    start = "CMD echo -n $HF_HUB_OFFLINE > /hub/index.html; exec httpd -f -p $PORT -h /hub"
    write_files(tmp_path, {"Dockerfile": f"FROM busybox\nRUN mkdir -p /hub/models--a--b\n{start}"})
    client.deploy("built", tmp_path, container=True)
    assert call() == "1"


@pytest.mark.parametrize(
    ("steps", "owner"),
    [
        ("", 0),
        ("USER app", 1000),
        ("USER app:app", 1000),
        ("USER 1234", 1234),
        ("USER 1000:1000\nVOLUME /data\nENV CACHE=/data", 1000),
    ],
    ids=["root", "name", "group", "number", "volume"],
)
def test_files_are_fetched_as_any_user(python_base, client, call, tmp_path, monkeypatch, steps, owner):
    monkeypatch.setattr(warming, "QUIET_S", 0.2)
    dockerfile = f'FROM python:3.14-slim\n{ACCOUNT}\nCOPY app.py /\n{steps}\nCMD ["python", "/app.py"]'
    client.deploy("built", write_files(tmp_path, {"Dockerfile": dockerfile, "app.py": APP}), container=True, fetch=True)
    assert json.loads(call()) == [True, owner]


@pytest.mark.parametrize("seed", range(1, 7))
def test_an_image_without_a_build_equals_dockers(engine, tmp_path, seed):
    load(engine, generated.build_base(engine))
    # With its cache, BuildKit can miss that only the mode of a folder has changed.
    generated.check_against_engine(tmp_path / "project", seed, lambda: docker("builder", "prune", "--all", "--force"))
