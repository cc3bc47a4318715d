# Runs lines of code in a sandboxed process, beside a stand-in for a node.
from __future__ import annotations

import asyncio
import json
import os
import socket
import subprocess
from pathlib import Path

import pytest

from idunno.sandbox.host import folders
from idunno.sandbox.host.environment import Environment
from idunno.sandbox.host.sandboxes import Sandboxes
from tests.pythons import interpreters

PYTHON = os.environ.get("IDUNNO_TEST_PYTHON", "")
"""Another one than the node's, on which `scripts/test --pythons` runs these tests again."""
IMPORTS = "import fcntl, json, os, resource, shutil, socket, subprocess, sys, threading, time\n"
TRIES = """
def main():
    given, outcomes = os.path.join(os.environ["HOME"], "..", "given"), {}
    for line in json.loads(sys.stdin.read()):
        try:
            exec(line, {**globals(), "given": given})
            outcomes[line] = "done"
        except OSError:
            outcomes[line] = "refused"
    print(json.dumps(outcomes))
"""


def environment(folder: Path, code: str) -> Environment:
    (folder / "packages").mkdir(exist_ok=True)
    (folder / "packages" / "fixture.py").write_text(IMPORTS + code)
    return (
        interpreters.environment(PYTHON, str(folder / "packages")) if PYTHON else Environment(str(folder / "packages"))
    )


async def tried(folder: Path, lines: list[str], *, is_on: bool = True, **access: object) -> dict[str, str]:
    sandboxes = Sandboxes(str(folder / "node"), is_on=is_on)
    sandbox = await sandboxes.start("fixture", environment=environment(folder, TRIES), **access)
    try:
        folders.link(str(folder / "node" / "weights"), f"{sandbox.given}/weights")
        sandbox.pipes.stdin.write(json.dumps(lines).encode())
        sandbox.pipes.stdin.close()
        out, errors = await asyncio.gather(sandbox.pipes.stdout.read(), sandbox.pipes.stderr.read())
        assert out, errors.decode()
        return json.loads(out)
    finally:
        await sandbox.close()


@pytest.fixture
def node(tmp_path, monkeypatch):
    """A stand-in for a node, and the lines that would harm it."""
    directory = tmp_path / "node"
    directory.mkdir()
    for name in ("node.key", "weights"):
        (directory / name).write_text("secret")
    monkeypatch.chdir(directory)  # the path of a socket must be short
    with (
        socket.create_server(("127.0.0.1", 0)) as port,
        socket.socket(socket.AF_UNIX) as local,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process,
    ):
        local.bind("node.sock")
        local.listen()
        key, pid = str(directory / "node.key"), process.pid
        yield {
            "port": f"socket.create_connection({port.getsockname()})",
            "socket": f"os.chdir({str(directory)!r}); socket.socket(socket.AF_UNIX).connect('node.sock')",
            "key": f"open({key!r}).read()",
            "link": f"os.symlink({key!r}, os.environ['HOME'] + '/link'); open(os.environ['HOME'] + '/link').read()",
            "hard link": f"os.link({key!r}, os.environ['HOME'] + '/hard')",
            "names": f"os.listdir({str(directory)!r})",
            "new file": f"open({str(directory / 'new')!r}, 'w')",
            "variables": f"open('/proc/{pid}/environ').read()",
            "signal": f"os.kill({pid}, 18)",
            "limit": f"resource.prlimit({pid}, resource.RLIMIT_CORE, (0, 0))",
            "priority": f"os.setpriority(os.PRIO_PROCESS, {pid}, 19)",
            "fork": "os.fork() or os._exit(0)",
            "program": "subprocess.run(['true'])",
            "datagrams": "socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)",
            "write": "open(given + '/weights', 'a')",
            "empty": "os.open(given + '/weights', os.O_RDONLY | os.O_TRUNC)",
            "cut": "os.truncate(given + '/weights', 0)",
            "own link": "os.link(given + '/weights', os.environ['HOME'] + '/weights')",
            "users": "open('/etc/passwd')",
            "shared memory": "os.listdir('/dev/shm')",
            "packages": "open(__file__, 'a')",
        }
