"""What the start with a network gets, and what a later deploy keeps."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest

import idunno
from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.client.deploy.dry_run import dry_run
from idunno.client.deploy.request import DeployRequest
from idunno.client.fetching.planning import Earlier
from idunno.client.fetching.start import Response
from idunno.client.fetching.variables import start_variables
from idunno.client.fetching.warming import Warming
from idunno.models.fetched.record import Index
from idunno.models.fetched.warm import WarmRequest
from idunno.models.hosted.access import Access
from idunno.models.hosted.config import ModelConfig
from idunno.models.kinds.run_files import RunFiles
from idunno.models.needs.downloads import Download
from idunno.models.runs.spec import RecordedFlags, run_spec

APP = "import flask, transformers\napp = flask.Flask('a')\ntransformers.AutoModel.from_pretrained('org/model')\n"


@pytest.fixture
def project(tmp_path):
    (tmp_path / "app.py").write_text(APP)
    return tmp_path


def test_the_start_gets_the_users_proxy_and_only_named_secrets():
    spec = run_spec("web", RunFiles.among([]), RecordedFlags(Access(("NAMED",))), ModelConfig(secrets=("DATABASE",)))
    given = {"NAMED": "its-value", "https_proxy": "http://me:proxy-word@127.0.0.1", "HF_HUB_ETAG_TIMEOUT": "9"}
    others = dict.fromkeys(["DATABASE", "HF_TOKEN", "HF_HOME", "HF_HUB_CACHE", "HF_HUB_OFFLINE"], "1")
    variables = start_variables(spec, None, given | others)
    assert {name: value for name, value in variables.values.items() if value != "0"} == given
    assert (variables.withheld, variables.masked("its-value proxy-word")) == (["DATABASE"], "*** ***")


async def test_a_request_waits_for_the_load_and_follows_a_redirect_but_must_succeed():
    started = AsyncMock()
    started.send.side_effect = [Response(503), Response(307, location="http://localhost/a/"), Response(500, b"broken")]
    with pytest.raises(ModelFailed, match=r"500 \(broken\)"):
        await Warming(started, 60, print, print, str).send([WarmRequest("POST", "/a", {})])
    assert started.send.call_args.args[0].target == "/a/"


async def test_a_slow_script_runs_again_and_a_failed_call_is_a_warning():
    started, warnings = AsyncMock(), []
    started.send.side_effect = [Response(503, b"timeout"), Response(200, b"ok")]
    started.activity.side_effect = [1, 2, 3, 3]
    started.run_python.return_value = "OSError"
    warming = Warming(started, 60, print, warnings.append, str)
    assert await warming.run_script()
    assert (started.activity.call_count, warnings) == (4, [])
    await warming.repeat([Download("app.py", 3, "org/model", "code")])
    assert "org/model (app.py, line 3) fails" in warnings[0]


def test_a_dry_run_lists_the_start(project):
    notes = idunno.plan_deploy("a", project, warm="GET /a").notes
    assert {"  it would send GET /a", "  it would download org/model"} <= set(notes)


@pytest.mark.parametrize("options", [{"warm": "page"}, {"warm": "{}"}, {"warm": "/a", "fetch": False}])
def test_a_request_that_cannot_be_sent_is_refused(project, options):
    with pytest.raises(InvalidArgument, match="--warm"):
        idunno.plan_deploy("a", project, **options)


def test_a_new_download_gets_a_warning(project):
    plan = dry_run(DeployRequest("a", project), project, earlier=Earlier(1, Index(is_container=False)))
    assert any("now downloads org/model" in text for text in plan.warnings)


@pytest.mark.parametrize(("is_container", "user", "why"), [(True, "", "for a container"), (False, "bob", "bob has")])
def test_files_of_another_way_or_user_are_not_kept(project, is_container, user, why):
    with pytest.raises(InvalidArgument, match=f"{why}.*--fetch.*--no-fetch"):
        dry_run(DeployRequest("a", project), project, earlier=Earlier(1, Index(is_container, files={"w": 1}), user))
