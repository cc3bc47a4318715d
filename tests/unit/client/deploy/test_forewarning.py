"""What a first deploy says before its upload or build, and what it leaves out afterwards."""

import shlex
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from idunno.base.errors import Conflict, ModelFailed
from idunno.base.version import NODE_PYTHON
from idunno.client.deploy import announcing
from idunno.client.deploy.early.starting import StartWatch
from idunno.client.deploy.finding import find_local_files
from idunno.client.deploy.hint import OFFER, Hint
from idunno.client.deploy.request import DeployRequest, Listener
from idunno.client.deploy.waiting import explain_failure
from idunno.models.findings import Finding, Gain, Kind, Remedy, with_findings
from idunno.models.requirements.indexes import CUDA_NOTICE
from idunno.planner.dockerfiles import torch_index
from idunno.planner.runs.options import ProjectOptions
from tests.containers.engine import write_files

pytestmark = [pytest.mark.real_time, pytest.mark.slow]
FLASK = "import flask\napp = flask.Flask(__name__)\napp.get('/')(str)\n"
APP = {"app.py": FLASK, "requirements.txt": "flask\ngunicorn\n"}
TORCH = {"requirements.txt": "flask\ngunicorn\ntorch\n"}
DOWNLOADS = {"app.py": f"{FLASK}from huggingface_hub import hf_hub_download\nhf_hub_download('org/tiny', 'w.bin')\n"}
TRAINS_FIRST = {
    "app.py": f"{FLASK}import bentoml\nbentoml.sklearn.load_model('iris:latest')\n",
    "train.py": "import bentoml\nbentoml.sklearn.save_model('iris', None)\n",
    "Procfile": "web: gunicorn app:app",
}


def image(step="", python=NODE_PYTHON):
    steps = f"WORKDIR /app\nCOPY . .\nRUN pip install -r requirements.txt\n{step}\n"
    return {"Dockerfile": f"FROM python:{python}-slim\n{steps}CMD gunicorn app:app\n"}


@pytest.fixture
def begin(tmp_path, monkeypatch):
    """Runs a deploy's steps up to its upload or build."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("idunno.client.containers.engine.find_engine", AsyncMock())
    monkeypatch.setattr(announcing.machines, "container_architecture", AsyncMock())
    monkeypatch.setenv(torch_index.VARIABLE, torch_index.USUAL_INDEX)

    async def begin(files, serving=None, **options):
        write_files(Path(), APP | files)
        monkeypatch.setattr(announcing, "serving_version", AsyncMock(return_value=serving))
        monkeypatch.setattr(announcing, "choose_container", AsyncMock(return_value=options.get("container")))
        request, told = DeployRequest("demo", ".", project=ProjectOptions(model="demo", path=".", **options)), []
        hint = Hint(request)
        listener = hint.joined_to(Listener(told.append))
        step = announcing.Forewarning(None, request, hint, listener)
        await step.before_build()
        found = None if options.get("container") else find_local_files(".", request)
        if found is not None:
            await step.before_upload(found)
        return SimpleNamespace(told=told, hint=hint, listener=listener, found=found, project=request.project)

    return begin


def commands(*texts):
    lines = "\n".join(texts).splitlines()
    return [shlex.join(shlex.split(line)[4:]) for line in lines if line.startswith("  idunno deploy ")]


@pytest.mark.parametrize(
    ("files", "options", "flags"),
    [
        (image("RUN python train.py") | {"train.py": ""}, {}, "--container"),
        (image("RUN apt-get install -y gcc ffmpeg"), {}, "--container"),
        (DOWNLOADS, {"container": False}, "--fetch --no-container"),
        ({".env": "KEY=1"}, {}, "--env-file .env"),
        (image() | {".env": "KEY=1"}, {"container": True}, "--env-file .env --container"),
        (DOWNLOADS, {"container": True}, "--container --fetch"),
        (TORCH, {}, "--container"),
        ({"requirements.txt": "flask\nsentence-transformers"}, {"fetch": True}, "--container --fetch"),
    ],
)
async def test_the_command_comes_first_and_again_only_after_a_failure(begin, files, options, flags):
    deploy = await begin(files, **options)
    assert commands(*deploy.told) == commands(deploy.told[-1]) == commands(*deploy.hint.offered_lines) == [flags]
    assert (deploy.hint.text(), deploy.hint.offered_lines) == ("", ())
    deploy.hint.add_to(error := ModelFailed("it failed"))
    assert commands(str(error)) == [flags]


@pytest.mark.parametrize("files", [image(python="3.8"), image("RUN apt-get install -y build-essential gcc")])
async def test_another_python_or_a_compiler_is_named_only_at_the_end(begin, files):
    deploy = await begin(files)
    assert commands(*deploy.told) == []
    assert commands(deploy.hint.text()) == ["--container"]


@pytest.mark.parametrize(("has_failed", "early"), [(True, ["--env-file .env"]), (False, [])])
async def test_a_deploy_is_the_first_until_a_version_has_served(begin, has_failed, early):
    deploy = await begin({".env": "KEY=1"}, SimpleNamespace(has_failed_to_start=has_failed))
    assert commands(*deploy.told) == early


async def test_a_finding_without_a_command_comes_before_the_build_and_only_once(begin):
    compose = "services: {web: {build: ., ports: ['80:8000'], environment: [API_KEY]}}"
    deploy = await begin(image() | {"compose.yaml": compose}, container=True)
    (warning,) = (line for line in deploy.told if "API_KEY" in line)
    deploy.listener.warn(warning)
    assert deploy.told.count(warning) == 1


async def test_what_the_run_shows_makes_a_new_command(begin):
    deploy = await begin({".env": "KEY=1"})
    deploy.listener.found(Finding(Kind.REFUSED_CALL, "", "", Remedy(ports=(5432,))))
    assert commands(deploy.hint.text()) == ["--env-file .env --network 5432"]


async def test_a_failure_has_one_command_and_no_finding_that_was_said(begin):
    deploy = await begin(image("RUN python train.py") | {"train.py": ""})
    no_wheel = Finding(Kind.FAILED_LOAD, "", "", Remedy(container=Gain.ANY_PACKAGES, relax=True))
    error = with_findings(ModelFailed("no wheel"), no_wheel)
    offers = explain_failure(error, deploy.found, deploy.project, deploy.listener.said_early)
    assert commands(str(error)) == ["--relax"]
    deploy.listener.found(Finding(Kind.FAILED_LOAD, "", "", offers=offers))
    deploy.hint.add_to(error)
    assert commands(str(error)) == ["--container"]
    assert "train.py" not in str(error)


@pytest.mark.parametrize(
    ("files", "options", "flags"),
    [
        ({}, {}, "--container --python 3.20"),
        ({".python-version": "3.21"}, {}, "--container"),
        (image(python="3.20"), {}, "--container"),
        (image(python="3.19") | {".env": "KEY=1"}, {}, "--env-file .env --relax"),
        ({".env": "KEY=1"}, {"container": False}, "--env-file .env --relax --no-container"),
        (TRAINS_FIRST, {}, "--container --command 'python train.py && gunicorn app:app' --python 3.20"),
    ],
)
async def test_a_container_is_offered_with_the_newer_python_that_a_pin_needs(begin, files, options, flags):
    deploy = await begin(files, **options)
    remedy = Remedy(container=Gain.ANY_PACKAGES, relax=True, python="3.20")
    deploy.hint.add_to(error := with_findings(ModelFailed("no wheel"), Finding(Kind.FAILED_LOAD, "", "", remedy)))
    assert commands(str(error)) == [flags]


async def test_the_sandbox_is_offered_with_the_python_that_has_the_pins(begin):
    deploy = await begin({}, python="3.13")
    cause = Finding(Kind.FAILED_LOAD, "", "", Remedy(relax=True, python="3.12"))
    deploy.hint.add_to(error := with_findings(ModelFailed("no wheel"), cause))
    assert commands(str(error)) == ["--python 3.12"]


@pytest.mark.parametrize(
    ("files", "options", "remedy"),
    [
        (TORCH, {}, "--container"),
        (TORCH, {"container": False}, "pip config set"),
        (TORCH | image(), {}, "pip config set"),
        (TORCH | image(), {"container": True}, "--extra-index-url"),
        ({"requirements.txt": "flask\ntorch\nnvidia-cublas-cu12"}, {}, "--container"),
    ],
)
async def test_the_cuda_build_gets_one_warning_and_one_remedy(begin, files, options, remedy):
    deploy = await begin(files, **options)
    deploy.listener.warn(CUDA_NOTICE)  # as a worker does
    assert len([line for line in deploy.told if "CUDA libraries, which" in line]) == 1
    named = [one for one in ("--container", "pip config set", "--extra-index-url") if one in "".join(deploy.told)]
    assert named == [remedy]


@pytest.mark.parametrize(
    ("files", "options"),
    [
        ({"requirements.txt": "flask\ntorch==2.16.0+cpu"}, {}),
        (TORCH, {"container": True}),
        (TORCH | image(f"RUN pip install torch -i {torch_index.USUAL_INDEX}"), {"container": True}),
    ],
)
async def test_the_cpu_build_gets_none(begin, files, options):
    deploy = await begin(files, **options)
    assert not [line for line in deploy.told if line.startswith(("warning", "In a container"))]


async def test_no_container_is_recommended_for_a_cpu_build_that_it_would_not_take(begin, monkeypatch):
    monkeypatch.setenv(torch_index.VARIABLE, torch_index.OFF)
    assert commands(*(await begin(TORCH)).told) == []


@pytest.mark.parametrize("refusal", [None, Conflict("no worker has Podman")])
async def test_a_container_is_offered_only_if_it_can_run(begin, refusal):
    announcing.machines.container_architecture.side_effect = refusal
    OFFER.set(offer := MagicMock())
    deploy = await begin(TORCH)
    assert commands(*deploy.told) == ["--container"]
    assert (offer.called, "no worker has Podman" in deploy.told[-1]) == (not refusal, bool(refusal))


async def test_pytorch_that_a_dockerfile_names_itself_gets_the_remedy(begin):
    deploy = await begin(image("RUN pip install torch"), container=True)
    assert sum(torch_index.USUAL_INDEX in line for line in deploy.told) == 1


async def test_a_file_that_the_app_downloads_is_not_asked_for(begin):
    deploy = await begin({"app.py": DOWNLOADS["app.py"] + "open('w.pt')\n"})
    missing = [f"warning: {one}" for one in deploy.found.findings if one.kind == Kind.MISSING_FILE]
    assert missing
    assert not set(missing) & set(deploy.told)


async def test_a_failure_repeats_the_list_to_save(begin):
    deploy = await begin({})
    Path("requirements.txt").unlink()
    Path("app.py").write_text(f"{FLASK}import pywt\n")
    found = find_local_files(".", DeployRequest("demo", ".", project=deploy.project))
    explain_failure(error := ModelFailed("it failed"), found, deploy.project)
    assert ">> " in str(error)


def test_a_log_that_ends_with_a_blank_line_is_not_taken_as_shown():
    watch = StartWatch(Mock(), Mock(), Listener(), runs_code=True, shows_log=True)
    assert not watch.has_shown("RuntimeError: bad\n")


@pytest.mark.parametrize(
    ("files", "options", "early"),
    [
        ({}, {}, ["--env-file .env --container"]),
        ({}, {"relax": True}, ["--env-file .env --relax"]),
        ({"wheels/numpy-1.18.3-py3-none-any.whl": ""}, {}, ["--env-file .env"]),
        ({"requirements.txt": "flask\nnumpy>=1.18.3"}, {}, ["--env-file .env"]),
        ({"requirements.txt": 'flask\nnumpy==1.18.3 ; python_version >= "3.8"'}, {}, ["--env-file .env --relax"]),
        ({"requirements.txt": 'flask\nnumpy==1.18.3 ; python_version < "3.9"'}, {}, ["--env-file .env"]),
        ({"requirements.txt": "flask\npandas[excel] == 1.3.5"}, {}, ["--env-file .env --relax"]),
        ({"requirements.txt": "# idunno: relax\nflask\nnumpy==1.18.3"}, {}, ["--env-file .env"]),
        ({}, {"container": False}, ["--env-file .env --relax --no-container"]),
        (image(), {}, ["--env-file .env --relax"]),
        (image(python="3.8"), {}, ["--env-file .env --container"]),
    ],
)
async def test_no_sandbox_is_offered_for_a_pin_that_is_known_to_lack_a_wheel(begin, files, options, early):
    deploy = await begin({"requirements.txt": "flask\nnumpy==1.18.3", ".env": "KEY=1"} | files, **options)
    assert commands(*deploy.told) == early


@pytest.mark.parametrize("pin", ["==1.13.1", "==1.13", "==1.13.*", "~=1.13.1", "==1.12.1"])
async def test_each_form_of_an_old_pin_needs_another_release(begin, pin):
    deploy = await begin({"requirements.txt": f"flask\ntorch{pin}"}, container=False)
    assert commands(*deploy.told) == ["--relax --no-container"]


async def test_advice_for_a_container_does_not_name_the_relax_that_it_drops(begin):
    deploy = await begin(image("RUN apt-get install -y ffmpeg"), relax=True)
    assert commands(*deploy.told) == ["--container"]
    assert "relax" not in "".join(deploy.told)
    deploy.hint._is_declared = True
    advice = deploy.hint.text(has_failed=True)
    assert "container = true" in advice
    assert "relax" not in advice
