"""A project's start with a mock hub, and then its process on a worker, both in the real sandbox."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from idunno.base.errors import ModelFailed
from idunno.client.fetching.sandbox import started_in_sandbox
from idunno.client.fetching.start import StartSettings
from idunno.ipc.control import Load
from idunno.models.fetched.archives import write_archive
from idunno.models.fetched.unpacking import unpack
from idunno.models.fetched.warm import warm_requests
from idunno.models.findings import Gain, Remedy, findings_of
from idunno.models.hosted.downloads import FETCH, FETCH_AGAIN, MISSED, offline_variables
from idunno.models.kinds import FoundModel
from idunno.models.kinds.files import made_file
from idunno.planner.runs.spec import RecordedFlags, run_spec
from idunno.sandbox.child import confine
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.worker.child.factory import ChildFactory
from idunno.worker.core.process_spec import Fetched
from idunno.worker.hosting.channels import ProcessChannels
from idunno.worker.processes.runner import ProcessRole
from idunno.worker.storage.fetched_view import FILES, LINKS, SMALL_BYTES
from tests.support.samples.hub import Hub

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(confine.why_not()), reason=confine.why_not())]

LARGE = b"w" * (SMALL_BYTES + 1)
MODEL = """
import contextlib, os, pathlib, tempfile, urllib.request
URL = os.environ["HF_ENDPOINT"] + "/org/m/resolve/main/"
{}
def predict(batch: list[dict]):
    return [eval(row.get("code", "0")) for row in batch]
def caught(call, *arguments):
    with contextlib.suppress(Exception):
        call(*arguments)
    return 0
"""


class Project:
    def __init__(self, folder, hub):
        self.folder, self.hub, self.lines, self.fetched = folder, hub, [], None
        self.refusals = []
        self.variables = {"HF_ENDPOINT": hub.url, "HF_HUB_DISABLE_TELEMETRY": "1", "HF_HUB_DISABLE_XET": "1"}

    def write(self, code):
        (self.folder / "m").mkdir()
        (self.folder / "m/model.py").write_text(MODEL.format(code))

    def start(self, offline_with=None):
        found = FoundModel("python", [made_file("model.py", (self.folder / "m/model.py").read_bytes())])
        spec = run_spec("python", found.run_files, RecordedFlags())
        settings = StartSettings(
            spec, self.variables, b"", self.folder, 120, self.lines.append, self.lines.append, self.refusals.append
        )
        return started_in_sandbox(found, settings, offline_with)

    @asynccontextmanager
    async def fetching(self):
        async with self.start() as started:
            yield started
            self.archive = archive = write_archive(await started.finish(), self.folder)
        (self.folder / LINKS).write_text(json.dumps(unpack(archive.path, (self.folder / FILES).joinpath)))
        self.fetched = Fetched((str(self.folder),), offline_variables())

    @asynccontextmanager
    async def serving(self):
        channels = ProcessChannels()
        runner = await ChildFactory(Sandboxes(str(self.folder / "node")), channels)()

        async def value(code):
            answered = await runner.answer(json.dumps({"code": code}).encode(), "jsonl", timeout_s=60)
            return json.loads(answered.outputs)

        async def refusals():
            return list(map(str, (await channels.folders.of("m")[0].inspect()).refusals))

        try:
            offline = offline_variables() if self.fetched else {}
            load = Load(str(self.folder / "m"), "python", 1, prove=False, variables=self.variables, offline=offline)
            await runner.load(load, ProcessRole("m", 1, is_writable=True, fetched=self.fetched), timeout_s=120)
            yield SimpleNamespace(value=value, refusals=refusals)
        finally:
            await runner.close()


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setenv("IDUNNO_HOME", str(tmp_path / "home"))
    with Hub(tmp_path) as hub:
        hub.commit("org/m", {"large.bin": LARGE, "warm": b"warm", "literal": b"literal", "never": b"never"})
        yield Project(tmp_path, hub)
    assert not list(tmp_path.glob("home/try/*/sandboxes/*"))


async def test_the_hubs_files_are_found_in_any_cache_and_a_caught_miss_is_reported(project, tmp_path):
    project.write(f"""
os.environ["HF_HOME"] = "{tmp_path}/unwritable"
from huggingface_hub import hf_hub_download as get
paths = [get("org/m", "large.bin", cache_dir=one) for one in (None, "cache", tempfile.gettempdir())]
paths.append(get("org/m", "large.bin", local_dir="plain"))
with contextlib.suppress(Exception):
    get("org/m", "optional")
""")
    async with project.fetching() as started:
        (request,) = warm_requests([json.dumps({"code": "get('org/m', 'warm')"})], tmp_path)
        assert (await started.send(request)).status == 200
        assert not await started.run_python("import huggingface_hub as h\nh.hf_hub_download('org/m', 'literal')")
        assert "ZeroDivisionError" in await started.run_python("1 / 0")
        assert await started.activity() == await started.activity() > 4 * len(LARGE)
    async with project.serving() as process:
        assert await process.value("[len(open(one).read()) for one in paths]") == [len(LARGE)] * 4
        for name in ("warm", "literal"):
            assert await process.value(f"open(get('org/m', '{name}')).read()") == name
        await process.value("__import__('huggingface_hub').login('token') or 0")
        assert await process.refusals() == []
        await process.value("caught(get, 'org/m', 'never')")
        (warning,) = await process.refusals()
        assert warning.startswith(f"{MISSED} (model.py line")
        with pytest.raises(ModelFailed, match="`--fetch` again"):
            await process.value("get('org/other', 'file')")


async def test_an_unconditional_download_is_skipped_and_writes_stay_in_their_process(project):
    project.write("""
urllib.request.urlretrieve(URL + "large.bin", pathlib.Path("weights").absolute())
link = pathlib.Path.home() / "link"
if not link.is_symlink():
    link.symlink_to(os.path.abspath("weights"))
""")
    async with project.fetching():
        pass
    async with project.serving() as first, project.serving() as second:
        assert await first.value("link.stat().st_ino") == await second.value("link.stat().st_ino")
        with pytest.raises(ModelFailed, match="PermissionError"):
            await first.value("link.resolve().write_text('changed')")
        await first.value("open('weights', 'a').write('more')")
        assert await first.value("len(link.read_text())") == len(LARGE) + 4
        assert await second.value("len(link.read_text())") == len(LARGE)
        assert await second.refusals() == []
        await second.value("caught(urllib.request.urlretrieve, URL + 'never', os.path.abspath('weights'))")
        assert FETCH_AGAIN in (await second.refusals())[0]


async def test_a_refused_download_names_fetch_and_another_request_its_port(project):
    project.write("")
    async with project.serving() as process:
        with pytest.raises(ModelFailed, match="`--fetch`"):
            await process.value("urllib.request.urlopen(URL + 'large.bin')")
        await process.value("caught(urllib.request.urlopen, URL)")
        download, other = await process.refusals()
    assert download.endswith(FETCH)
    assert other.endswith(f"`--network {project.hub.server_port}`")


@pytest.mark.parametrize(("code", "why"), [("1 / 0", "ZeroDivisionError"), ("os._exit(3)", "exit status 3")])
async def test_a_failed_start_says_why(project, code, why):
    project.write(f"print('loading')\n{code}")
    with pytest.raises(ModelFailed, match=why):
        async with project.fetching():
            pass
    assert "loading" in project.lines


async def test_the_start_without_a_network_shows_a_download_that_no_file_replaces(project):
    project.write("urllib.request.urlretrieve(URL + 'warm', 'file')")
    async with project.fetching():
        pass
    row = json.dumps({"code": "caught(urllib.request.urlopen, URL + 'large.bin')"})
    async with project.start([project.archive]) as started:
        assert (await started.send(*warm_requests([row], project.folder))).status == 200
    assert any("refused a download" in line for line in project.lines)
    assert [one.remedy for one in project.refusals] == [Remedy(fetch=True)]


async def test_a_download_over_a_file_of_the_project_is_reported(project):
    project.write("urllib.request.urlretrieve(URL + 'warm', 'model.py')")
    async with project.fetching():
        pass
    assert any("has changed model.py" in line for line in project.lines)


async def test_a_start_that_writes_to_a_fixed_path_needs_a_container(project, tmp_path):
    project.write(f"print('warning: the sandbox refused a download: {FETCH}')\nos.mkdir('{tmp_path}/fixed')")
    with pytest.raises(ModelFailed) as raised:
        async with project.fetching():
            pass
    assert {one.remedy.container for one in findings_of(raised.value)} == {Gain.FILE_SYSTEM, Gain.OWN_IMAGE}
    assert not project.refusals
