# A forked process has the sandbox and the limits of any other.
from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
from contextlib import aclosing
from pathlib import Path

import pytest
import uvloop

from idunno.base.errors import ModelFailed, NoRoom
from idunno.sandbox.child.confine import why_not
from idunno.sandbox.host.forks import ForkServer
from idunno.sandbox.host.limits import Limits
from idunno.sandbox.host.one_shot import finished
from idunno.sandbox.host.sandboxes import Sandboxes
from tests.integration.sandbox.support import environment

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(why_not()), reason="needs a sandbox")]

MAIN = "def main():\n    exec(sys.argv[1])\n"
WAIT = "threading.Event().wait()"


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Runs a line of code as `finished` does."""
    monkeypatch.syspath_prepend(environment(tmp_path, MAIN).folder)
    monkeypatch.syspath_prepend(tmp_path / "absent")  # a node leaves out the first entry
    sandboxes = Sandboxes(str(tmp_path / "node"))

    async def run(forks: ForkServer, line: str, **options):
        async with finished(sandboxes, "fixture", [line], failure="failed", read=[], forks=forks, **options) as own:
            return {path.name: path.read_text() for path in Path(own).iterdir()}

    return run


async def test_a_process_leaves_nothing_for_the_next(run):
    line = "with open('seen', 'w') as f: json.dump([os.getppid(), hasattr(os, 'mark')], f)\nos.mark = 1"
    async with aclosing(ForkServer("json")) as forks:
        first, second = await run(forks, line), await run(forks, line)
    server, is_marked = json.loads(second["seen"])
    assert first == second
    assert not is_marked
    assert not Path(f"/proc/{server}").exists()


@pytest.mark.parametrize(
    ("line", "limits", "error", "told"),
    [
        ("open('../../other', 'w')", None, ModelFailed, "PermissionError"),
        ("os.kill(os.getppid(), 0)", None, ModelFailed, "PermissionError"),
        ("print('ended 0'); sys.exit('ERROR: no wheel')", None, ModelFailed, "^failed: no wheel$"),
        (f"x = b'x' * 60_000_000; {WAIT}", Limits(memory_bytes=50_000_000), NoRoom, "model_memory"),
        (f"open('x', 'w').write('x' * 1_500_000); {WAIT}", Limits(disk_bytes=10**6), NoRoom, "sandbox_disk"),
    ],
)
async def test_a_process_is_confined_and_limited_and_fails_alone(run, line, limits, error, told):
    async with aclosing(ForkServer("json")) as forks:
        with pytest.raises(error, match=told):
            await run(forks, line, limits=limits)
        assert await run(forks, "open('next', 'w').close()") == {"next": ""}


@pytest.mark.parametrize("loop", [asyncio, uvloop])
def test_a_process_has_no_channel_of_its_server_and_dies_with_it(tmp_path, loop):
    loop.run(check_channels_and_death(tmp_path))


async def check_channels_and_death(tmp_path):
    sandboxes, line = Sandboxes(str(tmp_path / "node")), f"print(os.getppid(), file=sys.stderr); {WAIT}"
    async with aclosing(ForkServer("json")) as forks:
        sandbox = await sandboxes.start("fixture", [line], environment=environment(tmp_path, MAIN), forks=forks)
        server = int(await sandbox.pipes.stderr.readline())
        descriptors = Path(f"/proc/{sandbox.transport.get_pid()}/fd").iterdir()
        assert [one.name for one in descriptors if one.is_socket() or one.is_fifo()] == ["2"]
        assert server != os.getpid()
        os.kill(server, signal.SIGKILL)
        assert await sandbox.pipes.stderr.read() == b""
        await sandbox.close()
    assert sandbox.transport.get_returncode() == -signal.SIGKILL


async def test_a_process_runs_on_a_node_without_a_sandbox(tmp_path):
    sandboxes, line = Sandboxes(str(tmp_path / "node"), is_on=False), f"os.mkdir({str(tmp_path / 'made')!r})"
    async with aclosing(ForkServer("json")) as forks:
        sandbox = await sandboxes.start("fixture", [line], environment=environment(tmp_path, MAIN), forks=forks)
        await sandbox.exited()
        await sandbox.close()
    assert (tmp_path / "made").exists()


async def test_a_server_that_cannot_start_says_why(run):
    async with aclosing(ForkServer("absent")) as forks:
        with pytest.raises(ModelFailed, match="No module named 'absent'"):
            await run(forks, "")


async def test_a_cancelled_start_does_not_answer_for_the_next(run, monkeypatch):
    async def cancelled(server):
        raise asyncio.CancelledError

    async with aclosing(ForkServer("json")) as forks:
        with monkeypatch.context() as patch:
            patch.setattr("idunno.sandbox.host.forks._started", cancelled)
            with pytest.raises(asyncio.CancelledError):
                await run(forks, "")
        with pytest.raises(ModelFailed, match="exit status 3"):
            await run(forks, "sys.exit(3)")


async def test_a_server_that_has_died_between_two_processes_is_replaced(run):
    async with aclosing(ForkServer("json")) as forks:
        await run(forks, "")
        server = forks._running.server
        server.kill()
        await server.wait()
        assert await run(forks, "open('next', 'w').close()") == {"next": ""}


async def test_a_process_ends_when_its_loop_cancels_all_tasks(tmp_path):
    sandboxes, before = Sandboxes(str(tmp_path / "node")), asyncio.all_tasks()
    async with aclosing(ForkServer("json")) as forks, asyncio.timeout(10):
        sandbox = await sandboxes.start("fixture", [WAIT], environment=environment(tmp_path, MAIN), forks=forks)
        for task in asyncio.all_tasks() - before:
            task.cancel()
        await sandbox.close()
    assert not Path(sandbox.own).exists()


@pytest.mark.parametrize("loop", [asyncio, uvloop])
def test_a_cancelled_start_closes_its_sockets_once(run, monkeypatch, loop):
    """A socket that keeps a closed number would later close another file."""
    pair = socket.socketpair()

    def cancelling_pair():
        asyncio.current_task().cancel()
        return pair

    async def cancel_start():
        async with aclosing(ForkServer("json")) as forks:
            await run(forks, "")
            monkeypatch.setattr(socket, "socketpair", cancelling_pair)
            with pytest.raises(asyncio.CancelledError):
                await run(forks, "")
            monkeypatch.undo()

    loop.run(cancel_start())
    assert [one.fileno() for one in pair] == [-1, -1]
