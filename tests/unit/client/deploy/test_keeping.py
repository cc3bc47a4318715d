"""Every option of a deploy lasts, unless it is listed here with its reason."""

import inspect
import json
from functools import partial
from operator import attrgetter
from unittest.mock import AsyncMock

import pytest

from idunno.base.errors import InvalidArgument
from idunno.cli.commands.deploy import deploy
from idunno.client.deploy import keeping
from idunno.client.deploy.models import Models
from idunno.client.deploy.request import DeployRequest
from idunno.client.serving import stored
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.needs import Needs
from idunno.models.hosted.replication import WorkerCounts
from idunno.models.kinds.files import ENTRY
from idunno.planner.runs.options import ProjectOptions
from idunno.scheduler.api.applications import ModelSettings, StoredModel
from tests.containers.engine import write_files

pytestmark = pytest.mark.real_time
OF_ONE_ACT = {
    *("self", "name", "model", "path", "reset_options", "dry_run", "verbose", "yes", "keep_owner", "rebuild"),
    *("canary", "shadow", "rule", "strict", "must_answer", "downloaded", "sent", "progress", "told"),
}
OF_ONE_VERSIONS_DATA = {"example", "expect", "reference", "reference_exclude"}
AS_SETTINGS = {"env", "env_file", "secrets", "network"}
AS_FETCHED_FILES = {"fetch", "fetch_only", "warm"}

APP = "import flask\napp = flask.Flask(__name__)\n"
GIVEN = {"requirements": "needs.txt", "groups": ["g"], "extras": ["x"], "relax": True, "python": "3.12"}
FLAGS = [["--command", "run"], ["--release", ""], ["--apt", "jq"], ["--port", "81"]]
BUILD_FLAGS = [["--target", "cpu"], ["--build-arg", "A=b"], ["--", "-x"]]


def container(flags):
    return {"launch": {"container": {"image": "", "architecture": "amd64", "port": 81, "flags": flags}}}


SERVING = {  # its kind, its ENTRY, and the source of the redeploy
    "model": ("python", {"given": {**GIVEN, "api": "score"}}, "model.py"),
    "hub": ("llm", {"source": "hf:a/b@1", "choices": {"task": "t", "quantize": "q", "options": {"k": "v"}}}, "hf:a/b"),
    "app": ("web", {"entry": "app.py", "launch": {"route": "/p"}, "given": {"web": "app:app"}}, "."),
    "download": ("web", {"launch": {"route": "/p"}}, "s3://bucket/app"),
    "container": ("web", container(FLAGS), "."),
    "dockerfile": ("web", container(BUILD_FLAGS), "."),
}
KEPT = [  # an option, a serving version with it, where the request has it, and its value
    ("api", "model", "api", "score"),
    ("requirements", "model", "project.requirements.name", "needs.txt"),
    ("groups", "model", "project.groups", ("g",)),
    ("extras", "model", "project.extras", ("x",)),
    ("relax", "model", "project.relax", True),
    ("python", "model", "project.python", "3.12"),
    ("workers", "model", "counts.wanted", 2),
    ("workers_min", "app", "counts.minimum", 1),
    ("workers_max", "container", "counts.maximum", 3),
    ("batch_size", "hub", "batch_size", 8),
    ("weight", "model", "weight", 2.0),
    ("require", "model", "needs.require", ("big",)),
    ("device", "container", "needs.device", "gpu"),
    ("gpus", "container", "needs.gpus", 1),
    ("gpu_memory", "container", "needs.gpu_memory", 10**9),
    ("task", "hub", "choices.task", "t"),
    ("quantize", "hub", "choices.quantize", "q"),
    ("options", "hub", "choices.options", {"k": "v"}),
    ("web", "app", "project.web", "app:app"),
    ("route", "app", "project.route", "/p"),
    ("route", "download", "project.route", "/p"),
    ("container", "container", "project.container", True),
    ("command", "container", "project.command", "run"),
    ("release", "container", "project.release", True),
    ("apt", "container", "project.apt", ("jq",)),
    ("port", "container", "project.port", 81),
    ("target", "dockerfile", "project.target", "cpu"),
    ("build_args", "dockerfile", "project.build_args", {"A": "b"}),
    ("arguments", "dockerfile", "project.arguments", ("-x",)),
]


@pytest.fixture
def redeploy(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_files(tmp_path, {"app.py": APP, "model.py": "", "needs.txt": ""})

    async def kept(case, source="", **given):
        runtime, entry, path = SERVING[case]
        if case == "dockerfile":
            write_files(tmp_path, {"Dockerfile": "FROM python"})
        in_container = "container" in entry.get("launch", {})
        needs = Needs(("big",), "gpu", "", 1, 10**9)
        settings = ModelSettings("m", 1, workers=2, batch_size=8, weight=2.0, workers_min=1, workers_max=3)
        serving = StoredModel(settings, "ada", [], [], runtime=runtime, other_authors=[], labels_and_device=needs)
        files = {ENTRY: json.dumps(entry).encode(), "model.toml": b'require = ["small"]\ndevice = "cpu"'}
        for module in (keeping, stored):
            monkeypatch.setattr(module, "stored_bytes", AsyncMock(side_effect=lambda *read: files.get(read[2], b"")))
        monkeypatch.setattr(keeping, "serving_version", AsyncMock(return_value=serving))
        monkeypatch.setattr(keeping, "config_of", AsyncMock(return_value=ModelConfig()))
        monkeypatch.setattr(keeping, "choose_container", AsyncMock(return_value=in_container))
        return await keeping.keep_options(
            None, DeployRequest("m", source or path, **{"project": ProjectOptions(inherited=needs), **given})
        )

    return kept


def test_every_option_lasts_or_has_a_reason():
    options = {one.name for one in deploy.params if one.expose_value} | {*inspect.signature(Models.deploy).parameters}
    assert options - OF_ONE_ACT - OF_ONE_VERSIONS_DATA - AS_SETTINGS - AS_FETCHED_FILES == {one[0] for one in KEPT}


@pytest.mark.parametrize(("option", "case", "place", "value"), KEPT)
async def test_a_bare_redeploy_keeps_the_option(redeploy, option, case, place, value):
    assert attrgetter(place)((await redeploy(case)).request) == value


async def test_given_options_win_and_a_reset_keeps_none(redeploy):
    request = (await redeploy("model", api="other", weight=1.0, has_no_minimum=True)).request
    assert (request.api, request.weight, request.counts) == ("other", 1.0, (2, 0, 3))
    request = (await redeploy("model", project=ProjectOptions(reset=True))).request
    assert (request.api, request.weight, request.counts, request.project.flags()) == ("", None, (0, 0, 0), [])


@pytest.mark.parametrize(
    ("given", "counts"),
    [((5, 0, 0), (5, 2, 0)), ((1, 0, 0), (1, 0, 4)), ((0, 4, 0), (0, 4, 4)), ((0, 0, 1), (0, 0, 1))],
)
def test_a_kept_count_gives_way_to_one_that_contradicts_it(given, counts):
    assert WorkerCounts(*given).over(WorkerCounts(3, 2, 4)) == counts


async def test_only_a_source_of_another_kind_escapes_the_kept_options(redeploy):
    async def find(kind, request):
        if request.api:
            raise InvalidArgument("it has no such entry point")
        return None, kind

    kept = await redeploy("model")
    request, _ = await kept.first_that_fits(partial(find, "onnx"))
    assert (request.api, request.counts) == ("", (2, 1, 3))
    with pytest.raises(InvalidArgument, match="no such entry point"):
        await kept.first_that_fits(partial(find, "python"))


@pytest.mark.parametrize("case", ["model", "app"])
async def test_a_server_that_replaces_it_keeps_no_start_or_packages(redeploy, case):
    project = (await redeploy(case, "openai:http://127.0.0.1:17400")).request.project
    assert (project.web, project.route, project.relax, project.requirements) == ("", "", False, None)
