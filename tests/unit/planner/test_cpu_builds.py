"""Builds for CPUs that an owner declares outside the README."""

import pytest

import idunno
from tests.containers.engine import write_files

DOCKERFILE = "ARG BASE=nvidia/cuda:12\nFROM $BASE\nARG MODEL\nCOPY . .\nEXPOSE 80\nCMD serve\n"
COMPOSE = "services: {api: {build: ., ports: ['80']}}"
VARIANT = """services:
  api:
    extends: {file: compose.yaml, service: api}
    build: {args: {BASE: debian}}
    volumes: ['state:/data']
"""


def plan(folder, files):
    return idunno.plan_deploy("m", write_files(folder, {"Dockerfile": DOCKERFILE} | files), container=True)


def test_a_compose_variant_gives_its_arguments_and_volumes(tmp_path):
    hint = plan(tmp_path, {"compose.yaml": COMPOSE, "compose.cpu.yaml": VARIANT}).hint
    assert "--build-arg BASE=debian" in hint
    assert "config m --volume /data" in hint


@pytest.mark.parametrize("engine", ["docker", "$(ENGINE)"])
def test_a_makefile_gives_the_arguments_of_its_image_for_cpus(tmp_path, engine):
    makefile = f"ENGINE ?= podman\nall:\n\t{engine} build -t m .\n\t{engine} build --build-arg BASE=debian -t m:cpu .\n"
    assert "--build-arg BASE=debian" in plan(tmp_path, {"Makefile": makefile}).hint


def test_an_argument_that_is_left_to_the_user_is_named(tmp_path):
    planned = plan(tmp_path, {"build.sh": 'docker build --build-arg "MODEL=$1" .'})
    assert "--build-arg MODEL=" in str(planned.warnings)
    assert "MODEL" not in planned.hint


def test_an_example_does_not_decide_how_the_project_runs(tmp_path):
    example = "services: {api: {build: .., ports: ['80'], environment: {QUEUE: redis}}}"
    assert "QUEUE" not in plan(tmp_path, {"examples/compose.yaml": example}).hint


@pytest.mark.parametrize("command", ["python gone.py", "uvicorn app:main:app"])
def test_a_dockerfile_that_cannot_start_is_not_offered(tmp_path, command):
    files = {"app.py": "import flask\napp = flask.Flask('a')", "Dockerfile": f"{DOCKERFILE}CMD {command}"}
    assert not idunno.plan_deploy("m", write_files(tmp_path, files)).hint


def test_a_value_in_brackets_is_left_to_the_user(tmp_path):
    planned = plan(tmp_path, {"README.md": "docker build -t m .\ndocker run -p 80:80 m --model [MODEL]"})
    assert "--model" not in planned.hint
    assert any(text.startswith("README.md") for text in planned.warnings)
