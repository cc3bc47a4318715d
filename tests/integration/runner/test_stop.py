"""The orderly stop of real processes."""

import asyncio
import contextlib
from types import SimpleNamespace

import msgspec
import pytest

from idunno.base.errors import NotReady
from idunno.ipc.control import Load
from idunno.models.hosted.stopping import STOP_TIMEOUT_MAX_S, stop_timeout_s
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import Launch, Start
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.worker.child.factory import ChildFactory
from idunno.worker.hosting.channels import ProcessChannels
from idunno.worker.processes.runner import ProcessRole
from tests.support.worker import until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_runners")]

COMMON = """import asyncio, atexit, os, queue, signal, sys, threading, time
import idunno.runner.stop.ending
idunno.runner.stop.ending.NOTICE_S = 0.2
def save():
    time.sleep(0.5)
    print("saved")
def begin(work):
    threading.Thread(target=work).start()
def on_term(work):
    signal.signal(signal.SIGTERM, lambda *_: work())
def tick():
    while True:
        time.sleep(60)
def predict(batch):
    return [0] * len(batch)
def wsgi(environ, start):
    start("200 OK", [])
    return []
startup = shutdown = lambda: None
async def asgi(scope, receive, send):
    for step in (startup, shutdown):
        event = (await receive())["type"]
        await send({"type": event + (".failed" if step() else ".complete")})
"""
SERVER = "from wsgiref.simple_server import make_server\nserve = make_server('', 80, wsgi).serve_forever\n"
SAVES = {
    "lifespan": ("asgi", "shutdown = save"),
    "thread of the lifespan": ("asgi", "shutdown = lambda: begin(save)"),
    "loop of a handler": (
        "wsgi",
        "def flush(left=[0] * 9):\n while left:\n  left.pop()\n  time.sleep(0.1)\n print('saved')\non_term(flush)",
    ),
    "handler that exits": ("asgi", "begin(tick); on_term(lambda: sys.exit(save()))"),
    "task of a handler": (
        "asgi",
        "async def later(): await asyncio.sleep(0.1); save()\n"
        "startup = lambda: asyncio.get_running_loop().add_signal_handler(15, lambda: asyncio.create_task(later()))",
    ),
    "handler that kills": (
        "wsgi",
        "on_term(lambda: (save(), signal.signal(15, signal.SIG_DFL), os.kill(os.getpid(), 15)))",
    ),
    "atexit beside idle threads": ("wsgi", "atexit.register(save); begin(tick); begin(lambda: queue.Queue().get())"),
    "end of a script": ("script", SERVER + "serve(); save()"),
    "script that sleeps": ("script", SERVER + "atexit.register(save); begin(serve); tick()"),
    "woken thread": ("model", "stop = threading.Event(); on_term(stop.set); begin(lambda: (stop.wait(), save()))"),
    "loop that sleeps through the signal": (
        "model",
        "on = [1]\ndef flush():\n while on:\n  time.sleep(1.5)\n print('saved')\nbegin(flush); on_term(on.clear)",
    ),
    "atexit beside a timer": ("model", "atexit.register(save); threading.Timer(99, print).start()"),
}
HANGS = "atexit.register(lambda: (print('saving'), time.sleep(99)))"


@contextlib.asynccontextmanager
async def running(folder, kind, code):
    (folder / "m").mkdir()
    (folder / "m/model.py").write_text(COMMON + code)
    if kind != "model":
        launch = Launch(f"model:{kind}", start=Start(script="model.py" if kind == "script" else ""))
        (folder / "m" / ENTRY).write_bytes(msgspec.json.encode({"entry": "model.py", "api": "", "launch": launch}))
    channels, log, has_printed = ProcessChannels(), [], asyncio.Event()
    channels.log_of = lambda *_: lambda lines: (log.extend(lines), has_printed.set())
    runner = await ChildFactory(Sandboxes(str(folder / "node")), channels)()
    try:
        request = Load(str(folder / "m"), "python" if kind == "model" else "web", 1, prove=False)
        await runner.load(request, ProcessRole("m", 1), timeout_s=60)
        yield SimpleNamespace(runner=runner, log=log, stops=channels.stops, printed=has_printed.wait)
    finally:
        await runner.close()


@pytest.mark.parametrize(("kind", "code"), SAVES.values(), ids=SAVES)
async def test_a_save_at_the_stop_finishes(tmp_path, kind, code):
    async with running(tmp_path, kind, code) as process:
        closing = asyncio.create_task(process.runner.close())
        await asyncio.sleep(0)
        closing.cancel()
    assert "saved" in process.log
    assert process.runner.has_ended_cleanly, process.log
    assert not process.stops.kills


@pytest.mark.parametrize("case", ["lifespan", "handler that exits", "atexit beside a timer"])
async def test_no_save_begins_when_the_node_dies(tmp_path, case):
    """Its pipes close before the kernel kills its processes, which would cut the save off."""
    async with running(tmp_path, *SAVES[case]) as process:
        process.runner._process.stdin.close()
        await until(lambda: not process.runner.alive)
    assert "saved" not in process.log


async def test_a_failed_shutdown_is_not_clean(tmp_path):
    async with running(tmp_path, "asgi", "shutdown = lambda: True") as process:
        pass
    assert not process.runner.has_ended_cleanly


@pytest.mark.parametrize(
    ("cut", "reason"),
    [
        (lambda process: setattr(*process.stops.of("m"), "setting_s", 1), "idunno config m --stop-timeout"),
        (lambda process: process.stops.cap(drain_s=0, wait_s=0, remedy="ask the node"), "ask the node"),
        (lambda process: process.runner.kill_for("no lease"), "no lease"),
    ],
)
async def test_a_stop_under_way_can_be_cut_short_and_says_so(tmp_path, cut, reason):
    async with running(tmp_path, "model", HANGS) as process, asyncio.timeout(20):
        closing = asyncio.create_task(process.runner.close())
        await process.printed()
        cut(process)
        await closing
    (kill,) = process.stops.kills
    assert reason in kill.reason
    assert reason in process.log[-1]
    assert not process.runner.has_ended_cleanly


async def test_work_of_the_agent_is_given_back_without_a_kill(tmp_path):
    code = "def predict(batch):\n    print('begun'); save(); return [0] * len(batch)"
    async with running(tmp_path, "model", code) as process:
        process.log.clear()
        work = asyncio.create_task(process.runner.answer(b'{"a": 1}', "jsonl", timeout_s=60))
        await process.printed()
    with pytest.raises(NotReady):
        await work
    assert "saved" in process.log
    assert process.runner.has_ended_cleanly


def test_compose_only_raises_the_timeout():
    assert stop_timeout_s(0, has_volume=False) == 30
    assert stop_timeout_s(0, has_volume=True, grace_s=10) == 120
    assert stop_timeout_s(5, has_volume=True, grace_s=10) == 10
    assert stop_timeout_s(0, has_volume=False, grace_s=1e6) == STOP_TIMEOUT_MAX_S
