"""A sandboxed process whose folder and volume are on a mount, with a stand-in for the sender."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from idunno.sandbox.host import folders
from idunno.sandbox.host.limits import Limits
from idunno.sandbox.host.mappings import write_back
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.sandbox.secondary import probe
from idunno.sandbox.volumes.layout import FIXED_PATHS, PARTIAL_STORES, VolumeMount
from idunno.sandbox.volumes.pausing import Writers
from idunno.worker.processes.shared_files import SharedFiles
from tests.deploy.programs import need_root
from tests.integration.sandbox.support import environment, tried
from tests.integration.sandbox.support import node as node

pytestmark = pytest.mark.slow

SENDER = "import socket; from idunno.sandbox.secondary.trial import serve; serve(socket.socket(fileno=0))"
LENT = "from idunno.sandbox.fuse.in_sandbox import on_lent; on_lent()"
RUNS_LINES = """
def main():
    for line in sys.stdin:
        try:
            exec(line, globals())
            print("done")
        except OSError:
            print("refused")
"""


@contextmanager
def mounted(folder: Path):
    """Yields a volume, and its sender."""
    need_root("open /dev/fuse")
    files = folder / "node/volumes/m.1.0/files"
    files.mkdir(parents=True)
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with subprocess.Popen([sys.executable, "-c", SENDER], stdin=theirs) as sender, open(os.devnull) as lock:
        theirs.close()
        with ours:
            yield VolumeMount(str(files), (), lock.fileno(), sender=ours.fileno()), sender
        sender.wait(30)  # it ends with the mount


async def outcome(sandbox, line: str) -> str:
    sandbox.pipes.stdin.write(f"{line}\n".encode())
    async with asyncio.timeout(30):
        return (await sandbox.pipes.stdout.readline()).decode().strip()


async def started(folder: Path, volume: VolumeMount, **limits):
    sandboxes = Sandboxes(str(folder / "node"), Limits(**limits))
    sandbox = await sandboxes.start("fixture", environment=environment(folder, RUNS_LINES), volume=volume)
    assert await outcome(sandbox, LENT) == "done"
    return sandbox


@pytest.mark.parametrize("is_on", [True, False])
async def test_its_paths_stay_the_same_and_only_it_has_the_mount(tmp_path, node, is_on):
    (packages := tmp_path / "node/environments/one").mkdir(parents=True)
    (packages / "module.py").touch()
    with mounted(tmp_path) as (volume, _):
        files = Path(volume.files)
        files.with_name(FIXED_PATHS).touch()
        lines = [
            f"assert os.stat('.').st_dev == os.stat({volume.files!r}).st_dev != {files.stat().st_dev}",
            "assert os.getcwd() == os.environ['HOME']",
            f"assert os.path.exists({str(files.with_name(FIXED_PATHS))!r})",
            f"assert not os.path.exists({str(files.with_name(PARTIAL_STORES))!r})",
            LENT,
            f"open(new := os.environ['TMPDIR'] + '/new', 'x').write('rows'); os.replace(new, {volume.files!r} + '/db')",
            "assert open(given + '/weights').read() == 'secret'",
            f"open({str(packages / 'module.py')!r})",
            f"assert {str(tmp_path)!r} not in open('/proc/{os.getpid()}/mounts').read()" if not is_on else "",
        ]
        outcomes = await tried(tmp_path, lines, is_on=is_on, volume=volume, read=[str(packages)], has_tmpdir=True)
    assert outcomes == dict.fromkeys(lines, "done")
    assert (files / "db").read_text() == "rows"


async def test_the_sandbox_refuses_the_same_as_without_it(tmp_path, node):
    (other := tmp_path / "node/blocks").mkdir()
    (other / "block").touch()
    lines = [LENT, *node.values(), f"open({str(other / 'block')!r})", f"open({str(other / 'new')!r}, 'x')"]
    with mounted(tmp_path) as (volume, _):
        assert await tried(tmp_path, lines, volume=volume) == dict.fromkeys(lines, "refused") | {LENT: "done"}


@pytest.mark.parametrize("has_sender", [True, False])
async def test_paths_from_earlier_nodes_lead_to_its_files_and_nothing_else(tmp_path, node, has_sender):
    (living := tmp_path / "living/sandboxes/volume-m/own").mkdir(parents=True)
    (living / "stale").touch()
    (key := tmp_path / "living/sandboxes/key").touch()
    earlier = [str(tmp_path / "living"), str(tmp_path / "gone/node"), f"/{tmp_path.name}/node"]
    done = [
        LENT,
        "open('upload', 'x').write('rows')",
        *(f"assert open('{one}/sandboxes/volume-m/own/upload').read() == 'rows'" for one in earlier),
        f"os.replace('{earlier[-1]}/sandboxes/volume-m/own/upload', 'moved')",
        "import decimal; open(given + '/weights'); open('/dev/null', 'w'); open('/proc/self/status')",
    ]
    refused = [f"open('{living}/stale')", f"open('{key}')", f"open('{earlier[1]}/new', 'x')", *node.values()]
    with mounted(tmp_path) as (volume, sender):
        if not has_sender:
            sender.kill()
        volume = volume._replace(earlier=earlier, sender=volume.sender if has_sender else None)
        outcomes = await tried(tmp_path, done + refused, volume=volume)
    assert outcomes == dict.fromkeys(done, "done") | dict.fromkeys(refused, "refused")
    assert (living / "stale").exists()
    assert not any(map(os.path.lexists, earlier[1:]))


async def test_an_output_that_the_node_has_taken_outlasts_the_next_task(tmp_path):
    with mounted(tmp_path) as (volume, _):
        sandbox = await started(tmp_path, volume)
        try:
            shared = SharedFiles(sandbox)
            for text in ("first", "second"):
                assert await outcome(sandbox, f"open({shared.output!r}, 'w').write({text!r})") == "done"
                assert await shared.take_output(str(tmp_path / text), len(text))
            assert not await shared.take_output(str(tmp_path / "third"), 1)
        finally:
            await sandbox.close()
    assert [(tmp_path / text).read_text() for text in ("first", "second")] == ["first", "second"]


async def test_a_copy_gets_what_is_written_to_a_mapping(tmp_path):
    with mounted(tmp_path) as (volume, _):
        sandbox = await started(tmp_path, volume)
        try:
            await outcome(sandbox, "import mmap; file = open('a b', 'w+b'); file.truncate(4)")
            assert await outcome(sandbox, "mapped = mmap.mmap(file.fileno(), 0); mapped[:] = b'rows'") == "done"
            pid, backing = sandbox.transport.get_pid(), Path(sandbox.own, "a b")
            mappings = Writers(pid, in_container=False).mappings()
            assert backing.stat().st_ino in [one.inode for one in mappings]
            assert backing.read_bytes() == bytes(4)
            write_back(pid, mappings)
            assert backing.read_bytes() == b"rows"
        finally:
            await sandbox.close()


def test_a_link_is_not_copied_as_an_output(tmp_path):
    (tmp_path / "key").write_text("key")
    (tmp_path / "output").symlink_to("key")
    assert not folders.take_copy(str(tmp_path / "output"), str(tmp_path / "taken"), len("key"))
    assert not (tmp_path / "taken").exists()


async def test_an_open_file_without_a_name_counts_towards_the_disk_limit(tmp_path):
    with mounted(tmp_path) as (volume, _):
        sandbox = await started(tmp_path, volume, disk_bytes=10**6)
        try:
            await outcome(sandbox, "file = open('file', 'wb'); os.unlink('file'); file.write(bytes(2 * 10**6))")
            async with asyncio.timeout(30):
                await sandbox.exited()
            assert sandbox.kill_reason
        finally:
            await sandbox.close()


async def test_calls_fail_and_do_not_hang_once_the_sender_has_ended(tmp_path):
    with mounted(tmp_path) as (volume, sender):
        sandbox = await started(tmp_path, volume)
        try:
            sender.kill()
            sender.wait()
            assert await outcome(sandbox, "open('file', 'w')") == "refused"
        finally:
            await sandbox.close()


def test_the_probe_passes_and_leaves_nothing(tmp_path):
    need_root("open /dev/fuse")
    assert probe.why_not(str(tmp_path), in_container=False) == ""
    assert not os.listdir(tmp_path)


def test_the_probe_finds_a_missing_device_and_volumes_on_another_disk(tmp_path, monkeypatch):
    need_root("open /dev/fuse")
    (tmp_path / "volumes").symlink_to("/dev/shm")
    assert "volumes/" in probe.why_not(str(tmp_path), in_container=False)
    monkeypatch.setattr(probe, "DEVICE", str(tmp_path / "fuse"))
    assert probe.DEVICE in probe.why_not(str(tmp_path), in_container=False)
