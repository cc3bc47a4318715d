"""The choice among a project's Dockerfiles and stages."""

import pytest

from idunno.planner.starts.hardware import Hardware, hardware_in
from tests.unit.planner.advice.support import (
    APP,
    GPU_IMAGE,
    IMAGE,
    SERVER,
    _without_a_cluster,  # noqa: F401 - a fixture
    first_deploy,
    printed,
    report,
    values,
)
from tests.unit.planner.builds.support import plan_of

TOOLS = [
    "FROM python:3.11-slim\nEXPOSE 5000\nCMD python -m http.server 5000\n",
    "FROM python:3.11-slim\nCOPY . .\nEXPOSE 5000\nCMD mlflow server\n",
    "FROM python:3.11-slim\nCOPY . .\nEXPOSE 8888\nCMD uv run jupyter lab\n",
    "FROM nginx:1.27\nCOPY . /usr/share/nginx/html\n",
]


@pytest.mark.parametrize(
    ("hardware", "names"),
    [
        (Hardware.CPU, ["Dockerfile.cpu", "docker/no-gpu/Dockerfile", "tts:latest-CPU"]),
        (Hardware.UNSTATED, ["Dockerfile.amd64", "farm/Dockerfile", "input", "output", "intelligence"]),
        (Hardware.NVIDIA, ["gpu.Dockerfile", "tts:cu124", "nvcr.io/base"]),
        (Hardware.OTHER, ["Dockerfile.arm64", "rocm/pytorch", "Dockerfile.amd-gpu"]),
    ],
)
def test_hardware_of_names(hardware, names):
    assert set(map(hardware_in, names)) == {hardware}


@pytest.mark.parametrize(
    ("cpu", "gpu"),
    [
        ("docker/Dockerfile.cpu", "docker/Dockerfile.gpu"),
        ("docker/cpu/Dockerfile", "docker/cuda/Dockerfile"),
        ("Dockerfile.slim", "Dockerfile.full"),
        ("Dockerfile.cpu", "Dockerfile"),
    ],
)
def test_the_dockerfile_for_cpus_is_recommended(cpu, gpu):
    assert first_deploy(APP | {gpu: GPU_IMAGE, cpu: IMAGE})[0] == cpu


def test_none_of_several_is_built_unasked():
    text = report(APP | {"Dockerfile.full": GPU_IMAGE, "Dockerfile.slim": IMAGE}, "--container", status=1)
    assert [words[0] for words in printed("deploy", text)] == ["Dockerfile.slim", "Dockerfile.full"]


def test_the_top_dockerfile_for_gpus_is_built_with_a_warning():
    project = plan_of(APP | {"Dockerfile": GPU_IMAGE, "Dockerfile.cpu": IMAGE}).build.project
    assert project.dockerfile == "Dockerfile"
    assert any("Dockerfile.cpu" in text for text in project.warnings)


def test_the_stage_for_cpus_is_recommended():
    stages = IMAGE.replace("slim", "slim AS cpu") + GPU_IMAGE.replace("22.04", "22.04 AS gpu")
    assert values("--target", first_deploy(APP | {"Dockerfile": stages})) == ["cpu"]


def test_a_server_wins_over_a_training_image_for_cpus():
    training = {"train.py": "print(1)\n", "Dockerfile.cpu": "FROM python:3.11\nCOPY . .\nCMD python train.py\n"}
    assert first_deploy(SERVER | training)[0] == "."


@pytest.mark.parametrize("tool", TOOLS)
def test_another_program_is_built_only_by_its_path(tool):
    compose = "services:\n  tool:\n    build: {context: ., dockerfile: Dockerfile.tool}\n    ports: ['5000:5000']\n"
    build = plan_of(APP | {"Dockerfile.tool": tool, "compose.yaml": compose}).build
    assert build.written is not None
    assert any("Dockerfile.tool" in text for text in build.project.warnings)
    assert all(words[0] == "." for words in printed("deploy", report({})))
    assert plan_of({}, "Dockerfile.tool").build.written is None


@pytest.mark.parametrize("tool", TOOLS)
def test_another_program_at_the_top_is_not_recommended_but_built_with_a_warning(tool):
    assert not printed("deploy", report(APP | {"Dockerfile": tool}))
    project = plan_of({}).build.project
    assert project.dockerfile == "Dockerfile"
    assert project.warnings


@pytest.mark.parametrize("step", ["RUN pip install polyglot[server]==1.2", "COPY *.py ./"])
def test_other_ways_to_get_the_app_into_its_image(step):
    files = APP | {"README.md": "# Polyglot\n", "Dockerfile.prod": IMAGE.replace("COPY . .", step)}
    assert plan_of(files).build.project.dockerfile == "Dockerfile.prod"
