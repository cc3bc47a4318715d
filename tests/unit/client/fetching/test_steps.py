"""What the start with a network gets, and what a later deploy keeps."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
from unittest.mock import AsyncMock, Mock

import pytest

import idunno
from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.client.deploy.dry_run import dry_run
from idunno.client.deploy.request import DeployRequest
from idunno.client.fetching.container_receipts import receipt_files
from idunno.client.fetching.exchange import exchange
from idunno.client.fetching.planning import Earlier
from idunno.client.fetching.start import Response
from idunno.client.fetching.variables import start_variables
from idunno.client.fetching.warming import Warming
from idunno.models.fetched.record import Index, index_in
from idunno.models.fetched.staleness import input_hashes
from idunno.models.fetched.warm import WarmRequest
from idunno.models.hosted.access import Access
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.downloads import ONLINE_VARIABLES
from idunno.models.kinds.run_files import RunFiles
from idunno.planner.needs.downloads import Download
from idunno.planner.runs.spec import RecordedFlags, run_spec

APP = "import flask, transformers\napp = flask.Flask('a')\ntransformers.AutoModel.from_pretrained('org/model')\n"


@pytest.fixture
def project(tmp_path):
    (tmp_path / "app.py").write_text(APP)
    return tmp_path


def test_the_start_gets_the_users_proxy_and_only_named_secrets():
    spec = run_spec("web", RunFiles.among([]), RecordedFlags(Access(("NAMED",))), ModelConfig(secrets=("DATABASE",)))
    given = {"NAMED": "its-value", "https_proxy": "http://me:proxy-word@127.0.0.1", "HF_HUB_ETAG_TIMEOUT": "9"}
    others = dict.fromkeys(
        ["DATABASE", "HF_TOKEN", "HF_HUB_API_TOKEN", "HF_HOME", "HF_HUB_CACHE", "HF_HUB_OFFLINE"], "1"
    )
    variables = start_variables(spec, None, given | others)
    assert variables.values == given | ONLINE_VARIABLES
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


def test_another_user_is_told_of_warm_requests(project):
    earlier = Earlier(1, Index(is_container=False, files={"w": 1}, warm="0123"), "bob")
    with pytest.raises(InvalidArgument, match="`--warm` requests"):
        dry_run(DeployRequest("a", project), project, earlier=earlier)


@pytest.mark.parametrize(
    ("fetched", "file", "text", "is_outdated"),
    [
        ("idunno-model/index.faiss", "faq.txt", "new", True),
        (".cache/app/vectors.npy", "faq.txt", "new", True),
        ("idunno-model/w.pt", "app.py", APP + "URL = 'https://host/v2/w.pt'", True),
        ("idunno-model/w.pt", "app.py", APP + "net.save('w.pt')", True),
        ("idunno-model/w.pt", "app.py", APP + "LIMIT = 2", False),
        (".cache/huggingface/hub/models--a--b/blobs/1", "faq.txt", "new", False),
        (".cache/whisper/base.pt", "faq.txt", "new", False),
    ],
)
@pytest.mark.sampled
def test_an_apps_own_file_gets_a_warning_when_its_inputs_change(project, fetched, file, text, is_outdated):
    (project / "faq.txt").write_text("old")
    inputs = input_hashes({path.name: path for path in project.iterdir()}, {})
    earlier = Earlier(1, Index(is_container=False, files={fetched: 1}, inputs=inputs))
    (project / file).write_text(text)
    plan = dry_run(DeployRequest("a", project), project, earlier=earlier)
    assert any("out of date" in text and file in text for text in plan.warnings) == is_outdated


def test_the_keys_of_warm_requests_are_secrets():
    spec = run_spec("web", RunFiles.among([]), RecordedFlags(Access()), ModelConfig())
    headers = {"authorization": "Bearer first-key", "x-api-key": "second-key"}
    request = WarmRequest("GET", "/?api_key=the-third-long-key&max_tokens=1000", headers)
    masked = start_variables(spec, None, {}, [request]).masked
    assert masked("first-key second-key the-third-long-key 1000") == "*** *** *** 1000"


def test_an_index_cannot_hide_its_archives_from_the_check_of_their_user():
    with pytest.raises(InvalidArgument, match="lists no files"):
        index_in(b'{"is_container": false, "archives": ["%s"]}' % (b"a" * 64))


def test_the_code_for_an_image_needs_only_the_standard_library(tmp_path):
    site = "lib/python3.8/site-packages"
    (tmp_path / site / "_idunno_fetch").mkdir(parents=True)
    for file in receipt_files([site], tmp_path):
        if file.content:
            shutil.copyfile(file.content, tmp_path / file.path)
    code = "import _idunno_fetch, urllib.request; urllib.request.urlretrieve.__wrapped__"
    subprocess.run([sys.executable, "-Sc", code], cwd=tmp_path / site, check=True)


@pytest.mark.slow
def test_the_hubs_library_keeps_each_blob_in_its_models_folder():
    spec = run_spec("web", RunFiles.among([]), RecordedFlags(Access()), ModelConfig())
    variables = start_variables(spec, None, {"HF_HUB_DISABLE_SHARED_BLOBS": "0"})
    code = "from huggingface_hub import constants; assert constants.HF_HUB_DISABLE_SHARED_BLOBS"
    subprocess.run([sys.executable, "-c", code], env=variables.values, check=True)


def test_a_start_gets_only_timeouts_that_the_hubs_library_can_wait_for():
    spec = run_spec("web", RunFiles.among([]), RecordedFlags(Access()), ModelConfig())
    values = start_variables(spec, None, {"HF_HUB_ETAG_TIMEOUT": "1500000000", "HF_HUB_DOWNLOAD_TIMEOUT": "300"}).values
    assert (values["HF_HUB_ETAG_TIMEOUT"], values["HF_HUB_DOWNLOAD_TIMEOUT"]) == ("2147483", "300")


async def test_a_response_may_state_its_length_twice():
    source = asyncio.StreamReader()
    source.feed_data(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 2\r\n\r\nab")
    assert (await exchange((source, Mock()), WarmRequest("GET", "/", {}))).start == b"ab"
