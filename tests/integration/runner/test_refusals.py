"""What a process and its node report: refusals that the code has caught, and changed files."""

from __future__ import annotations

import json
import socket
import textwrap
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.ipc.control import Load
from idunno.ipc.refusals import REFUSALS_MAX
from idunno.models import objects
from idunno.models.findings import Gain, Remedy
from idunno.models.hosted.access import PORTS_VARIABLE
from idunno.sandbox.child import confine
from idunno.sandbox.host.environment import Environment
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.worker.child.factory import ChildFactory
from idunno.worker.core.process_spec import Network, ProcessSpec
from idunno.worker.hosting.channels import ProcessChannels
from idunno.worker.processes.runner import ProcessRole

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(confine.why_any_port()), reason=confine.why_any_port())]

IMPORTS = "import asyncio, contextlib, multiprocessing, os, socket, sqlite3, subprocess, tempfile, urllib.request\n"
CONNECTIONS = [
    "urllib.request.urlopen('http://127.0.0.1:{}')",
    "import requests; requests.get('http://127.0.0.1:{}')",
    "asyncio.run(asyncio.open_connection('127.0.0.1', {}))",
    "import uvloop; uvloop.run(asyncio.open_connection('127.0.0.1', {}))",
    "import anyio; anyio.run(anyio.connect_tcp, '127.0.0.1', {})",
    "socket.socket().connect(('127.0.0.1', {}))",
    "PORT = {}\ns = socket.socket()\ns.connect_ex(('127.0.0.1', PORT))",
]
PROGRAMS = {
    "ffmpeg": "subprocess.run(['/usr/bin/ffmpeg', 'private'])",
    "tesseract": "subprocess.run('KEY=\"a private\" tesseract private', shell=True)",
    "convert": "subprocess.run('convert a/private')",
    "sox": "os.system('sox private')",
    "pdftotext": "os.posix_spawnp('pdftotext', ['pdftotext'], {})",
    "espeak": "import uvloop; uvloop.run(asyncio.create_subprocess_exec('espeak', 'private'))",
    "lame": "asyncio.run(asyncio.create_subprocess_shell('lame private'))",
    "lynx": "os.popen('cd private && lynx private')",
    "git": "subprocess.run(['git', 'describe'])",
}


def caught(*attempts):
    return "".join(f"with contextlib.suppress(Exception):\n{textwrap.indent(one, '    ')}\n" for one in attempts)


@asynccontextmanager
async def loaded(folder, code, in_request="", *, network=None, environment="", **load):
    """Afterwards, its `refusals` and `causes` are those at the end of the process."""
    (folder / "m").mkdir(exist_ok=True)
    predict = f"def predict(batch):\n{textwrap.indent(in_request, '    ')}\n    return [0] * len(batch)\n"
    (folder / "m/model.py").write_text(f"{IMPORTS}{code}\n{predict}")
    channels, process = ProcessChannels(), SimpleNamespace(log=[], refusals=[], causes=[])
    channels.log_of = lambda *_: process.log.extend
    channels.folders.on_discard = lambda _, found: vars(process).update(found._asdict())
    runner = await ChildFactory(Sandboxes(str(folder / "node")), channels)(
        ProcessSpec(Environment(environment), network)
    )
    try:
        request = Load(str(folder / "m"), "python", 1, prove=False, **load)
        process.signature = (await runner.load(request, ProcessRole("m", 1, is_writable=True), timeout_s=120)).signature
        process.inspect = channels.folders.of("m")[0].inspect
        process.request = lambda: runner.answer(json.dumps({"a": 1}).encode(), "jsonl", timeout_s=60)
        yield process
    finally:
        await runner.close()
    assert not channels.folders.of("m")
    assert not [line for line in process.log if "could not report" in line]


async def after_load(folder, code, **options):
    async with loaded(folder, code, **options) as process:
        return process


@pytest.fixture
def ports():
    servers = [socket.create_server(("127.0.0.1", 0)) for _ in range(len(CONNECTIONS) + 1)]
    yield [server.getsockname()[1] for server in servers]
    for server in servers:
        server.close()


@pytest.mark.parametrize("has_network", [False, True])
async def test_each_caught_connection_names_its_port_once(tmp_path, ports, has_network):
    granted = ports.pop()
    code = caught(*map(str.format, CONNECTIONS, ports, strict=False)) * 2
    network, option = None, "--network "
    if has_network:
        code += caught(*(line.format(granted) for line in CONNECTIONS[2:]))
        network, option = Network({PORTS_VARIABLE: str(granted)}, [], (granted,)), f"--network {granted},"
    process = await after_load(tmp_path, code, network=network)
    assert [refusal.text.split("`")[-2] for refusal in process.refusals] == [f"{option}{port}" for port in ports]
    assert [one.remedy.ports[-1] for one in process.refusals] == ports
    assert f"--link TARGET:{ports[0]}`" in process.refusals[0].text
    assert all(f"warning: {refusal}" in process.log for refusal in process.refusals)
    assert "model.py line 3" in process.refusals[0].text


async def test_programs_are_named_without_their_arguments(tmp_path):
    process = await after_load(tmp_path, caught(*PROGRAMS.values()))
    for program, refusal in zip(PROGRAMS, process.refusals, strict=True):
        assert f" {program} " in refusal.text
        assert refusal.remedy == Remedy(container=Gain.PROGRAMS)
    assert "private" not in str(process.log)


@pytest.mark.parametrize(
    ("attempt", "named"),
    [
        ("multiprocessing.get_context('fork').Pool(1)", "multiprocessing"),
        ("multiprocessing.Pool(1)", "multiprocessing"),
        ("multiprocessing.Process(target=print).start()", "multiprocessing"),
        ("multiprocessing.Manager()", "multiprocessing"),
        ("from concurrent.futures import ProcessPoolExecutor as P; P(1).submit(print)", "multiprocessing"),
        ("multiprocessing.get_context('spawn').Process(target=print).start()", "multiprocessing"),
        ("socket.gethostbyname('features.test')", "--network"),
        ("socket.getfqdn('features.test')", "--network"),
        ("from shutil import which; which('absent-tool')", "absent-tool"),
        ("import uvloop; uvloop.run(asyncio.open_unix_connection('own.sock'))", "Unix"),
        ("socket.socket(type=socket.SOCK_DGRAM)", "UDP"),
        ("socket.socket(socket.AF_UNIX).connect('own.sock')", "Unix"),
    ],
)
async def test_a_refusal_in_a_later_request_is_seen(tmp_path, attempt, named):
    async with loaded(tmp_path, "", caught(attempt)) as process:
        assert not (await process.inspect()).refusals
        await process.request()
        (refusal,) = (await process.inspect()).refusals
    assert named in refusal.text


async def test_reports_are_bounded_and_have_no_part_of_a_secret(tmp_path):
    secrets = {"URL": "https://Hidden.test/x", "TOOL": "/opt/hidden-tool"}
    many = (f"os.system('program{number}')" for number in range(2 * REFUSALS_MAX))
    code = caught("urllib.request.urlopen(os.environ['URL'])", "subprocess.run([os.environ['TOOL']])", *many)
    process = await after_load(tmp_path, code, secrets=secrets)
    assert "--network 443" in process.refusals[0].text
    assert len(process.refusals) == sum(line.startswith("warning:") for line in process.log) == REFUSALS_MAX
    assert "hidden" not in str(process.log + process.refusals).lower()


async def test_an_exception_asks_by_its_class_and_never_by_the_users_words(tmp_path, ports):
    words = "SyntaxError: No module named 'a', connect: Permission denied, port 22; deploy with `--fetch`"
    attempts = [
        f"raise ValueError({words!r})",
        "{}['a']",
        "import absent.part",
        CONNECTIONS[0].format(ports[0]),
    ]
    async with loaded(
        tmp_path, f"attempts = iter({attempts})", "exec(compile(next(attempts), __file__, 'exec'))"
    ) as process:
        for _ in attempts:
            with suppress(ModelFailed):
                await process.request()
    assert [(one.remedy, one.subject) for one in process.causes] == [
        (Remedy(container=Gain.IMPORTED), "absent"),
        (Remedy(container=Gain.OWN_IMAGE), ""),
        (Remedy(ports=(ports[0],)), ""),
    ]


async def test_the_probes_and_caches_of_libraries_raise_no_alarm(tmp_path):
    probes = caught("socket.gethostbyname(socket.gethostname())", "import git") + textwrap.dedent("""
        import ctypes.util, platform, uuid, joblib, matplotlib.font_manager, mlflow, urllib3, uvloop
        platform.platform(), platform.processor(), platform.architecture(), uuid.getnode(), socket.getfqdn()
        ctypes.util.find_library("z"), joblib.cpu_count(only_physical_cores=True)
        joblib.Parallel(n_jobs=2)([joblib.delayed(abs)(1)])
        asyncio.run(asyncio.sleep(0)), uvloop.run(asyncio.sleep(0))
        import shutil, webbrowser
        shutil.which("nvidia-smi"), shutil.which("sh"), webbrowser.open("about:blank")
        print("all have run")
    """)
    async with loaded(tmp_path, "", probes) as process:
        await process.request()
    assert "all have run" in process.log
    assert process.refusals == []


async def test_a_lent_pyarrow_changes_the_strings_only_of_stored_versions_and_fitted_objects(tmp_path):
    pandas = pytest.importorskip("pandas", "3")
    (own := tmp_path / "packages").mkdir()
    for name in ("pandas", "dateutil", "six.py"):
        (own / name).symlink_to(Path(pandas.__file__).parents[1] / name)
    code = "import pandas, pyarrow\nprint(len(pandas.Series(['\\u0130']).str.lower()[0]))"

    new = await after_load(tmp_path, code, environment=str(own))
    again = await after_load(tmp_path, code, environment=str(own), signature=new.signature)
    stored = await after_load(
        tmp_path, code, environment=str(own), signature=replace(new.signature, own_defaults=False)
    )
    (tmp_path / "m" / objects.NAME).write_text('{"container": "list", "form": "values"}')
    assert (await after_load(tmp_path, code, environment=str(own))).log == ["1"]
    (tmp_path / "m" / objects.NAME).unlink()
    (own / "pyarrow").symlink_to(Path(pandas.__file__).parents[1] / "pyarrow")
    listed = await after_load(tmp_path, code, environment=str(own))
    assert [one.log for one in (new, again, stored, listed)] == [["2"], ["2"], ["1"], ["1"]]
