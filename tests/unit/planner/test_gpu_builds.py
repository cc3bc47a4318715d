"""The plan of a container that gets a GPU, and the offer of one."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from idunno.base.errors import Conflict, ModelFailed, PermissionDenied
from idunno.cli.commands import deploy
from idunno.cli.common.running import run
from idunno.client.deploy.container_choice import with_device
from idunno.client.deploy.hint import offered_gpus
from idunno.client.deploy.keeping import Kept
from idunno.client.deploy.request import DeployRequest
from idunno.client.fetching import step
from idunno.features.trial import cli as trial
from idunno.models.hosted.containers import Container
from idunno.models.hosted.needs import CPU, GPU, Needs, StatedNeeds
from idunno.models.kinds.launch import Entry, GivenOptions, Launch
from idunno.planner.advice.gpu_offers import wanted_gpus
from idunno.planner.builds.redeploy import kept_options
from idunno.planner.runs.options import ProjectOptions
from idunno.scheduler.api.applications import DeployHistory
from tests.containers.engine import write_files
from tests.unit.planner.advice.support import (
    APP,
    GPU_IMAGE,
    IMAGE,
    SERVER,
    SETUP,
    START,
    _without_a_cluster,  # noqa: F401 - a fixture
    arguments,
    first_deploy,
    printed,
    readme,
    report,
    values,
)
from tests.unit.planner.builds.support import plan_of

ON_GPU, ON_CPU = StatedNeeds(device=GPU), StatedNeeds(device=CPU)
SERVING_ON_GPU = Needs((), GPU, "amd64", 1)
BOTH = SERVER | {"Dockerfile.gpu": GPU_IMAGE}
TORCH = APP | {"requirements.txt": "flask\ntorch==2.5.0\nnvidia-cublas-cu12==12.4.5.8\n"}
BY_ARGUMENT = f"ARG BASE=python:3.11\nFROM $BASE\nARG MODEL\n{SETUP}{START}"
CPU_INDEX = "https://download.pytorch.org/whl/cpu"
COMPOSE = "services: {api: {build: ., ports: ['8000'], %s}}"
RESERVED = "deploy: {resources: {reservations: {devices: [{driver: nvidia, capabilities: [gpu], %s}]}}}"


@pytest.fixture
def free_cards(monkeypatch):
    def with_offer(request):
        gpus = wanted_gpus(replace(request.project, path=str(request.path), needs=request.needs))
        return Kept(replace(request, project=replace(request.project, offered_gpus=gpus))), False, None

    monkeypatch.setattr(deploy, "_with_settings", with_offer)


@pytest.mark.parametrize(
    ("toml", "options", "has_cuda"),
    [
        ("", {}, False),
        ("", {"needs": ON_GPU}, True),
        ('device = "gpu"', {}, True),
        ("", {"inherited": SERVING_ON_GPU}, True),
        ('device = "gpu"', {"needs": ON_CPU, "inherited": SERVING_ON_GPU}, False),
        ('device = "cpu"', {"inherited": SERVING_ON_GPU}, False),
    ],
)
def test_a_written_dockerfile_keeps_cuda_only_for_a_gpu(toml, options, has_cuda):
    build = plan_of(TORCH | {"model.toml": toml}, **options).build
    assert ("whl/cpu" not in build.text, "-r requirements.txt" in build.text) == (has_cuda, has_cuda)
    assert (build.digest() == plan_of({}, needs=ON_GPU).build.digest()) == has_cuda


def test_the_model_toml_of_the_context_decides_the_device():
    files = {"compose.yaml": f"services: {{api: {{build: api, {RESERVED % ''}}}}}", "api/model.toml": 'device = "gpu"'}
    files |= {f"api/{name}": text for name, text in SERVER.items()}
    assert "without" not in report(files, "--container")


@pytest.mark.parametrize(
    ("line", "warning"),
    [("torch==2.5.0+cpu", "CPU build"), ("onnxruntime-gpu", "[cuda,cudnn]"), ("tensorflow[and-cuda]", "")],
)
def test_packages_that_cannot_use_the_gpu_are_named(line, warning):
    findings = plan_of(APP | {"requirements.txt": f"flask\n{line}\n"}, needs=ON_GPU).build.written.findings
    assert [warning in one.text for one in findings] == [True] * bool(warning)


@pytest.mark.parametrize(
    ("files", "chosen"),
    [
        (BOTH, "Dockerfile.gpu"),
        (SERVER | {"Dockerfile.gpu": GPU_IMAGE.replace("nvidia/cuda", "rocm/pytorch")}, "Dockerfile"),
        (APP | {"Dockerfile.cpu": IMAGE, "Dockerfile.rocm": IMAGE, "Dockerfile.cuda": IMAGE}, "Dockerfile.cuda"),
        (BOTH | {"compose.yaml": "services: {a: {build: .}, b: {build: {dockerfile: Dockerfile.gpu}}}"}, "Dockerfile"),
    ],
    ids=["variant", "other vendor", "one of several", "other service"],
)
def test_a_gpu_gets_the_dockerfile_for_it(files, chosen):
    assert plan_of(files, needs=ON_GPU).build.project.dockerfile == chosen


def test_a_variant_with_the_same_entry_point_starts_as_the_service_does():
    build = plan_of(BOTH | {"compose.yaml": COMPOSE % "command: [--preload]"}, needs=ON_GPU).build
    assert (build.project.dockerfile, build.service.command) == ("Dockerfile.gpu", ("--preload",))
    assert "idunno deploy" not in report({}, "--container", "--device", "gpu")  # that is no other service


def test_a_named_build_for_cpus_is_built_with_a_warning():
    assert "Dockerfile.gpu" in str(plan_of(BOTH, "Dockerfile", needs=ON_GPU).build.warnings)
    assert not plan_of(BOTH, "Dockerfile.gpu", needs=ON_GPU).build.warnings


@pytest.mark.parametrize(
    "files",
    [
        {
            "compose.yaml": COMPOSE % "",
            "compose.cuda.yaml": "services: {api: {extends: {file: compose.yaml, service: api}, gpus: all, "
            "build: {args: {BASE: nvidia/cuda}}}}",
        },
        {
            "compose.yaml": "services: {a: {build: ., profiles: [cpu]}, "
            "b: {build: {args: {BASE: nvidia/cuda}}, runtime: nvidia, profiles: [fast]}}"
        },
    ],
    ids=["variant", "profile"],
)
def test_a_gpu_gets_its_service_of_compose(files):
    assert plan_of(APP | {"Dockerfile": BY_ARGUMENT} | files, needs=ON_GPU).build.recipe.base == "nvidia/cuda"
    assert plan_of({}).build.recipe.base == "python:3.11"


@pytest.mark.parametrize("device", ["gpus: all", "runtime: nvidia", RESERVED % "count: all"])
def test_a_declared_gpu_is_a_difference_only_without_one(device):
    files = SERVER | {"compose.yaml": COMPOSE % f"environment: [CUDA_VISIBLE_DEVICES=3], {device}"}
    assert "warning" not in report(files, "--container", "--device", "gpu")
    assert "an admin deploys a container with `--device gpu`" in report(files, "--container")


@pytest.mark.parametrize("count", ["count: 2", "device_ids: ['0', '3']"])
def test_the_offer_has_the_cards_that_compose_asks_for(free_cards, count):
    files = SERVER | {"compose.yaml": COMPOSE % (RESERVED % count)}
    assert values("--gpus", first_deploy(files)) == ["2"]
    assert "without 1 of its 2 GPUs" in report(files, "--container", "--device", "gpu")
    assert "warning" not in report(files, "--container", "--gpus", "2")


@pytest.mark.parametrize("words", [(), ("--container",)])
@pytest.mark.parametrize(
    ("files", "expected"),
    [
        (BOTH, []),
        (SERVER | readme("docker run --gpus all -p 8000:8000 polyglot --half"), ["--", "--half"]),
        (APP | {"Dockerfile": f"{GPU_IMAGE}{IMAGE}".replace("22.04", "22.04 AS gpu")}, ["--target", "gpu"]),
        (
            APP | {"Dockerfile": BY_ARGUMENT, "Makefile": "all:\n\tdocker build --build-arg BASE=nvidia/cuda .\n"},
            ["--build-arg", "BASE=nvidia/cuda"],
        ),
    ],
    ids=["Dockerfile", "README", "stage", "Makefile"],
)
def test_a_free_card_is_offered_with_the_build_for_it(free_cards, files, expected, words):
    command = first_deploy(files, *words)
    assert sorted(command) == sorted([".", "--container", "--device", "gpu", *expected])
    assert "idunno deploy" not in report({}, *command[1:])  # it lacks nothing more


def test_the_offer_keeps_the_task_of_an_engine(free_cards):
    command = first_deploy(BOTH, "--container", "--task", "chat")
    assert (values("--task", command), values("--device", command)) == (["chat"], ["gpu"])


@pytest.mark.parametrize(
    ("files", "words"), [(SERVER, ()), (BOTH, ("--device", "cpu")), (BOTH | {"model.toml": 'device = "cpu"'}, ())]
)
def test_no_gpu_is_offered_without_a_build_for_one_or_against_a_choice(free_cards, files, words):
    assert "gpu" not in first_deploy(files, *words)


def test_the_run_line_for_the_device_gives_the_arguments():
    lines = readme(
        *(f"docker run {gpus} -p 80:8000 polyglot --on {name}" for gpus, name in (("", "a"), ("--gpus=1", "b")))
    )
    assert arguments(first_deploy(SERVER | lines)) == ["--on", "a"]
    assert arguments(first_deploy({}, "--container", "--device", "gpu")) == ["--on", "b"]


@pytest.mark.parametrize(("files", "words"), [(APP, ("--device", "gpu")), (APP | {"model.toml": 'device = "gpu"'}, ())])
def test_a_sandboxed_app_on_a_gpu_is_offered_a_container(files, words):
    assert sorted(first_deploy(files, *words, status=1)) == sorted([".", "--container", *words])


def test_on_a_gpu_the_workers_download():
    files = TORCH | {"app.py": APP["app.py"] + "import transformers\ntransformers.pipeline('ner', model='acme/bert')\n"}
    text = report(files, "--container", "--device", "gpu")
    assert "--cache-dir" in text
    assert printed("deploy", text) == [[".", "--device", "gpu", "--container", "--network", "443"]]
    assert "without a GPU" in report({}, "--container", "--device", "gpu", "--fetch")


@pytest.mark.real_time
@pytest.mark.parametrize("error", [None, Conflict("taken"), PermissionDenied("no admin")])
async def test_the_cluster_is_asked_only_for_a_project_with_a_gpu_build(error):
    client = Mock(_call=AsyncMock(side_effect=error))
    for files, asks in ((SERVER, False), (BOTH, True)):
        write_files(Path(), files)
        gpus = await offered_gpus(client, DeployRequest("demo", "."), ProjectOptions(path="."))
        assert (gpus, client._call.called) == (asks and not error, asks)


@pytest.mark.parametrize(
    ("needs", "path", "kept"), [(ON_CPU, ".", {"MODEL"}), (StatedNeeds(), "Dockerfile.gpu", {"MODEL", "BASE"})]
)
def test_a_change_of_device_drops_the_options_that_chose_the_build(needs, path, kept):
    write_files(Path(), APP | {"Dockerfile": BY_ARGUMENT, "Dockerfile.gpu": BY_ARGUMENT})
    container = Container("", "amd64", flags=(("--build-arg", "BASE=nvidia/cuda"), ("--build-arg", "MODEL=small")))
    old = Entry(launch=Launch(container=container), given=GivenOptions(dockerfile="Dockerfile.gpu"))
    given = ProjectOptions(path=".", needs=needs, inherited=SERVING_ON_GPU)
    options = kept_options(given, old, (), in_container=True)
    assert (options.path, set(options.build_args)) == (path, kept)


def test_a_change_to_a_gpu_drops_the_stage_and_base_for_cpus():
    write_files(Path(), APP | {"Dockerfile": f"ARG BASE=nvidia/cuda\nFROM debian AS cpu\nFROM $BASE\n{SETUP}{START}"})
    old = Entry(launch=Launch(container=Container("", "amd64", flags=(("--target", "cpu"), ("--build-arg", "BASE=x")))))
    assert not kept_options(ProjectOptions(path=".", needs=ON_GPU), old, (), in_container=True).container_flags()
    assert len(kept_options(ProjectOptions(path="."), old, (), in_container=True).container_flags()) == 2


@pytest.mark.parametrize(
    ("argument", "is_kept"), [("BASE=nvidia/cuda", True), ("USE_CUDA=1", True), ("USE_CUDA=0", False)]
)
def test_a_change_to_a_gpu_keeps_the_argument_that_chooses_one(argument, is_kept):
    write_files(Path(), APP | {"Dockerfile": BY_ARGUMENT})
    old = Entry(launch=Launch(container=Container("", "amd64", flags=(("--build-arg", argument),))))
    assert bool(kept_options(ProjectOptions(path=".", needs=ON_GPU), old, (), in_container=True).build_args) == is_kept


@pytest.mark.parametrize(("history", "gpus"), [(DeployHistory(coming=1), 0), (DeployHistory(serving=1, coming=2), 1)])
async def test_a_first_version_that_still_loads_passes_no_gpu_on(history, gpus):
    stored = Mock(needs=SERVING_ON_GPU, has_failed_to_start=False, history=history, settings=Mock(version=1))
    request = await with_device(Mock(_call=AsyncMock(return_value=stored)), DeployRequest("demo", "."))
    assert request.project.inherited.gpus == gpus


@pytest.mark.parametrize(
    ("files", "warns"),
    [
        ({"Dockerfile": f"{IMAGE}RUN pip install torch --index-url {CPU_INDEX}\n"}, True),
        ({"Dockerfile": f"{IMAGE}RUN pip install -r all.txt\n", "all.txt": "torch==2.5.0+cpu\n"}, True),
        ({"Dockerfile": f"{IMAGE}RUN pip install -r all.txt\n", "all.txt": "torch  # or torch==2.5.0+cpu\n"}, False),
        (
            {
                "requirements.txt": "",
                "pyproject.toml": '[project]\nname = "a"\ndependencies = ["flask", "torch"]\n'
                f'[[tool.uv.index]]\nurl = "{CPU_INDEX}"\n',
            },
            True,
        ),
        ({"requirements.txt": 'torch==2.5.0+cpu; os_name == "nt"\ntorch==2.5.0+cu124; os_name != "nt"\n'}, False),
    ],
    ids=["step", "list", "comment", "index of uv", "other platform"],
)
def test_pytorch_for_cpus_on_a_gpu_is_named(files, warns):
    files = {name: text for name, text in (APP | files).items() if text}
    assert ("PyTorch's CPU build" in report(files, "--container", "--device", "gpu")) == warns


def test_a_dry_run_refuses_a_reservation_without_a_container():
    assert "are for a container" in report({"model.py": "def predict(x):\n    return x\n"}, "--gpus", "2", status=1)


def test_a_container_without_a_gpu_is_offered_none_for_its_cuda_libraries():
    assert "--device" not in report(TORCH, "--container")


@pytest.mark.parametrize("words", [[".", "--container"], ["Dockerfile"]])
def test_a_trial_runs_a_container_on_the_cpu(monkeypatch, words):
    write_files(Path(), SERVER | {"model.toml": 'device = "gpu"'})
    cluster = Mock(deploy=AsyncMock(side_effect=ModelFailed("it ends here")))
    monkeypatch.setattr("idunno.client.temporary.trial_node", lambda serves_http: nullcontext("node"))
    monkeypatch.setattr(trial, "_with_log", lambda cluster, answer, output: answer)
    monkeypatch.setattr(trial, "work", lambda action, where: asyncio.run(action(cluster)))
    assert run(words, trial.try_) == 1
    assert cluster.deploy.call_args.kwargs["device"] == CPU


def test_a_trial_is_promised_no_gpu(monkeypatch):
    monkeypatch.setattr("idunno.client.deploy.hint.IS_TRIAL", Mock(get=lambda: True))
    assert "it gets a trial on the CPU" in report(APP | {"model.toml": 'device = "gpu"'}, status=1)


@pytest.mark.real_time
@pytest.mark.parametrize("needs", [ON_GPU, ON_CPU])
async def test_a_failed_fetch_says_that_it_had_no_gpu(monkeypatch, needs):
    monkeypatch.setattr(step, "Fetch", lambda *given: Mock(run=AsyncMock(side_effect=ModelFailed("no driver"))))
    project = Mock(options=ProjectOptions(fetch=True, needs=needs), is_container=True)
    project.spec.needs = needs
    with pytest.raises(ModelFailed, match="no driver") as raised:
        await step.FetchStep(project, None, None).run(Path(), 1, Mock(), Mock(), Mock())
    assert ("--cache-dir" in str(raised.value)) == (needs == ON_GPU)
