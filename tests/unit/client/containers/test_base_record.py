"""When a deploy may keep the base of an image, and which Python a build gets."""

from __future__ import annotations

import json
import os
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from idunno.base.errors import InvalidArgument, NotFound
from idunno.client.containers.base_record import base_key, obstacle_to, record_of
from idunno.client.containers.rebuilding import without_build
from idunno.client.deploy.container_choice import is_container, with_serving_python
from idunno.client.deploy.containers import container_plan
from idunno.client.deploy.request import DeployRequest
from idunno.client.serving import image_python
from idunno.models.hosted.containers import Container
from idunno.models.images.image import Layer, SavedImage
from idunno.models.images.paths import BASE_RECORD_PATH, config_path
from idunno.planner.runs.options import ProjectOptions
from tests.containers.engine import write_files

pytestmark = pytest.mark.slow

FILES = {
    "main.py": "",
    "requirements.txt": "-r more.txt\n-c limits.txt\ntorch\n",
    "more.txt": "flask",
    "limits.txt": "",
}
COMMIT = "0123456789abcdef0123456789abcdef01234567"
PACKAGE = '[project]\nname = "site"\nversion = "1"\n'
UV = PACKAGE + 'dependencies = ["lib"]\n'
INDEX = '[[tool.uv.index]]\nname = "own"\nurl = "https://example.org/simple"\n'


def plan_of(folder, files, **options):
    options = ProjectOptions(**{"command": "python main.py", **options})
    return container_plan(write_files(folder, files), DeployRequest("app", folder, project=options))


def key_of(folder, files, architecture="amd64", **options):
    build = plan_of(folder, {**FILES, "wheels/own-1-py3-none-any.whl": "one", **files}, **options).build
    return base_key(build.written.parts, build.context, architecture)


def test_code_data_and_this_machine_leave_the_key_alone(tmp_path, monkeypatch):
    first = key_of(tmp_path / "laptop", {})
    monkeypatch.setenv("PIP_INDEX_URL", "https://mirror.invalid/simple")
    monkeypatch.setenv("IDUNNO_TORCH_INDEX", "off")
    assert key_of(tmp_path / "runner", {"main.py": "x = 1", "new.py": "", "model.bin": "w" * 700_000}) == first


@pytest.mark.parametrize(
    ("files", "options"),
    [
        ({"requirements.txt": "numpy"}, {}),
        ({"more.txt": "flask==2.0"}, {}),
        ({"limits.txt": "flask<3"}, {}),
        ({"wheels/own-1-py3-none-any.whl": "two"}, {}),
        ({"main.py": "import pandas"}, {}),
        ({"packages.txt": "ffmpeg"}, {}),
        ({}, {"python": "3.9"}),
        ({}, {"command": "python -u main.py"}),
        ({}, {"architecture": "arm64"}),
    ],
)
def test_each_input_of_the_base_changes_the_key(tmp_path, files, options):
    assert key_of(tmp_path / "new", files, **options).difference_from(key_of(tmp_path / "old", {}))


def test_the_umask_leaves_the_key_alone(tmp_path):
    first = key_of(tmp_path, {})
    (tmp_path / "requirements.txt").chmod(0o664)
    build = plan_of(tmp_path, {}).build
    assert base_key(build.written.parts, build.context, "amd64") == first


def test_a_short_password_hides_no_change_of_a_pin(tmp_path):
    lists = [f"--extra-index-url https://u:1@example.org/simple\nlib=={pin}" for pin in ("2.0", "2.10")]
    assert key_of(tmp_path, {"requirements.txt": lists[0]}) != key_of(tmp_path, {"requirements.txt": lists[1]})


@pytest.mark.parametrize(
    ("files", "needs_engine"),
    [
        ({"requirements.txt": "--extra-index-url https://example.org/simple\nflask"}, False),
        ({"requirements.txt": f"lib @ git+https://example.org/lib@{COMMIT}"}, False),
        ({"requirements.txt": "lib @ https://example.org/lib-1.tar.gz#sha256=00"}, False),
        ({"requirements.txt": "lib @ git+https://example.org/lib@main"}, True),
        ({"requirements.txt": "-e git+https://example.org/lib#egg=lib"}, True),
        ({"requirements.txt": "https://example.org/lib-1-py3-none-any.whl"}, True),
        ({"requirements.txt": "-r https://example.org/list.txt"}, True),
        ({"requirements.txt": "-e .", "pyproject.toml": PACKAGE}, True),
        ({"pyproject.toml": '[tool.poetry.dependencies]\nlib = {git = "https://example.org/lib"}'}, True),
        ({"pyproject.toml": UV + '[tool.uv.sources]\nlib = {url = "https://example.org/lib-1.tar.gz"}'}, True),
        ({"pyproject.toml": UV + '[tool.uv.sources]\nlib = {git = "https://example.org/lib"}'}, True),
        ({"pyproject.toml": UV + INDEX + '[tool.uv.sources]\nlib = {index = "own"}'}, False),
        ({"Pipfile": '[[source]]\nname = "pypi"\nurl = "https://pypi.org/simple"\n[packages]\nflask = "*"'}, False),
        ({"requirements.txt": "flask", ".wh.main.py": ""}, True),
    ],
)
def test_in_doubt_an_engine_builds(tmp_path, files, needs_engine):
    build = plan_of(tmp_path, {"main.py": "", **files}).build
    assert bool(obstacle_to(build.written.parts, build.context)) == needs_engine


def image_with(*steps):
    """Each step that is not ENV or CMD has a layer."""
    history = [
        {"created": f"2027-01-0{day}T00:00:00.123456789Z", "created_by": step, "empty_layer": step in ("ENV", "CMD")}
        for day, step in enumerate(steps, 1)
    ]
    layers = [Layer(f"{number:064x}", 1) for number, step in enumerate(history) if not step["empty_layer"]]
    rootfs = {"diff_ids": [f"sha256:{layer.digest}" for layer in layers]}
    config = {"architecture": "amd64", "os": "linux", "rootfs": rootfs, "history": history}
    return SavedImage.of(json.dumps(config).encode(), layers, Mock())


def test_the_history_shows_where_the_base_ends(tmp_path):
    build = plan_of(tmp_path, {"main.py": "", "model.bin": "w" * 700_000}).build
    image, parts = image_with("ADD", "RUN", "ENV", "COPY", "COPY", "CMD"), build.written.parts
    record = record_of(image, parts, build.context)
    assert (record.base, record.built.day) == (list(image.layers[:2]), 2)
    assert list(record.data.values()) == [image.layers[2].digest]

    assert record_of(image_with("ADD", "RUN", "COPY", "CMD"), parts, build.context) is None
    assert record_of(image_with("squashed"), parts, build.context) is None
    os.utime(tmp_path / "model.bin", (0, 0))  # it was edited during the build
    assert record_of(image, parts, build.context) is None


def serving_with(*paths, **fields):
    files = [SimpleNamespace(path=path, name=path, version=1) for path in paths]
    return Mock(**{"private_files": files, "other_authors": [], "has_failed_to_start": False, **fields})


@pytest.mark.parametrize(
    "serving",
    [serving_with(), serving_with(BASE_RECORD_PATH), serving_with(BASE_RECORD_PATH, other_authors=["ci"])],
    ids=["no record", "a lost record", "another user's"],
)
@pytest.mark.real_time
async def test_without_a_usable_record_it_builds_and_says_why(tmp_path, monkeypatch, serving):
    reading, told = AsyncMock(side_effect=NotFound("lost")), []
    monkeypatch.setattr("idunno.client.containers.stored_base.read_file", reading)
    assert await without_build(Mock(), serving, plan_of(tmp_path, FILES), "amd64", tmp_path, told.append) is None
    assert len(told) == 1
    assert not (serving.other_authors and reading.called)


@pytest.mark.parametrize(
    ("files", "python"),
    [
        ({}, "3.9"),
        ({"pyproject.toml": PACKAGE + 'requires-python = ">=3.10"'}, "3.10"),
        ({".python-version": "3.13"}, "3.13"),
    ],
)
def test_a_build_gets_the_allowed_python_that_is_nearest_to_the_serving_one(tmp_path, files, python):
    assert plan_of(tmp_path, {"main.py": "", **files}, serving_python="3.9").build.written.parts.python == python


@pytest.mark.parametrize(
    ("container", "config", "reset", "python"),
    [
        (Container("id", "amd64", python="3.12.4"), b"", False, "3.12"),
        (Container("id", "amd64"), b'{"Env": ["PYTHON_VERSION=3.10.14"]}', False, "3.10"),
        (Container("id", "amd64"), b'{"comment": "FROM docker.io/library/python:3.9-slim"}', True, "3.9"),
        (Container("id", "amd64"), b"{}", False, ""),
        (Container("id", "amd64", python="3.9", flags=(("--python", "3.9"),)), b"", True, ""),
    ],
)
async def test_the_serving_python_is_recorded_or_read_from_the_image(monkeypatch, container, config, reset, python):
    run_files = Mock(launch=Mock(container=container))
    monkeypatch.setattr(image_python, "serving_version", AsyncMock(return_value=serving_with(config_path("id"))))
    monkeypatch.setattr(image_python, "stored_run_files", AsyncMock(return_value=run_files))
    monkeypatch.setattr(image_python, "read_file", AsyncMock(return_value=config))
    request = DeployRequest("app", ".", project=ProjectOptions(reset=reset))
    assert (await with_serving_python(Mock(), request)).project.serving_python == python


def test_rebuild_is_refused_where_nothing_is_built(tmp_path):
    request = DeployRequest("app", tmp_path, project=ProjectOptions(rebuild=True))
    with pytest.raises(InvalidArgument, match="--rebuild"):
        is_container(request, is_remembered=False)
    with pytest.raises(InvalidArgument, match="--rebuild"):
        container_plan("image:busybox", replace(request, path="image:busybox"))


def test_rebuild_pulls_only_the_images_of_registries(tmp_path):
    text = (
        "ARG V=3.12\nFROM python:$V AS a\nFROM localhost/own AS b\nFROM scratch\nCOPY --from=a / /\nCOPY --from=b / /\n"
    )
    build = plan_of(tmp_path, {"Dockerfile": text + "COPY --from=example.org/uv /uv /\n"}).build
    assert sorted(build.bases()) == ["example.org/uv", "python:3.12"]


@pytest.mark.parametrize("settings", ["", "[browser]\nserverAddress = 'page.example'"])
def test_streamlit_gets_an_address_unless_its_settings_have_one(tmp_path, settings):
    files = {"main.py": "import streamlit", ".streamlit/config.toml": settings}
    assert ("STREAMLIT_BROWSER_SERVER_ADDRESS=localhost" in plan_of(tmp_path, files).build.text) == (not settings)
