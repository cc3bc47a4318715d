# What a node does whose log the others find to be an old one, and one that runs elsewhere as well.
from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from idunno.base.errors import Conflict, DiskFailed, IdunnoError
from idunno.base.ids import NodeId
from idunno.node.directory.config import NodeConfig, save_config
from idunno.node.directory.identity import Identity, write_identity
from idunno.node.members import self_fencing
from idunno.node.members.self_fencing import SelfFencing, has_left
from idunno.node.node import Node
from idunno.node.run import run as run_directory

ME = NodeId("1" * 16)


class BootDisk:
    def __init__(self, failures: int = 0) -> None:
        self.boot, self.failures = b"", failures

    async def replace(self, path: str, data: bytes) -> None:
        assert path == "boot"
        if self.failures:
            self.failures -= 1
            raise DiskFailed("no space left")
        self.boot = data


def node_on(disk: BootDisk) -> Any:
    errors: list[IdunnoError] = []
    return SimpleNamespace(
        me=ME,
        boot=4,
        disk=disk,
        again=False,
        failed=asyncio.Event(),
        fail=errors.append,
        errors=errors,
    )


def outcast_of(node: Any) -> SelfFencing:
    def end(again: bool) -> None:
        node.again = again
        node.failed.set()

    return SelfFencing(
        ME,
        "n1",
        "ab" * 16,
        node.boot,
        node.disk,
        leader=lambda: node.driver.leader,
        refuse=lambda why: None,
        fail=node.fail,
        end=end,
    )


@pytest.mark.parametrize(("seen", "written"), [(0, b""), (4, b""), (5, b"5"), (9, b"9")])
async def test_the_next_process_has_a_boot_number_above_its_own_and_above_all_that_were_seen(
    seen: int, written: bytes
) -> None:
    """A start raises what it finds in the file by one; this one has raised it to its own."""

    node = node_on(BootDisk())
    it = outcast_of(node)
    it.begin_again(seen)
    it.begin_again(seen + 1)  # asked for once more: it is under way
    await asyncio.wait_for(node.failed.wait(), 5)
    assert (node.again, node.errors, node.disk.boot) == (True, [], written)
    await it.stop()


async def test_it_does_not_end_before_the_boot_number_is_on_the_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(self_fencing, "WRITE_AGAIN_S", 0.01)

    node = node_on(BootDisk(failures=3))
    outcast_of(node).begin_again(7)
    await asyncio.wait_for(node.failed.wait(), 5)
    assert (node.disk.boot, node.disk.failures) == (b"7", 0)


async def test_a_copy_of_a_node_that_runs_elsewhere_ends_for_good() -> None:
    node = node_on(BootDisk())
    outcast_of(node).is_copy("boot 5 of it answered n2, which leads")
    assert not node.again
    assert "this data directory is a copy of node n1" in str(node.errors[0])
    assert "stop the other" in str(node.errors[0])


class Disk:
    """Of a directory, without threads."""

    def __init__(self, directory: Path, *, fails: bool = False) -> None:
        (directory / "log").mkdir()
        self.directory, self.fails = directory, fails

    def local_path(self, path: str) -> str:
        return str(self.directory / path)

    async def replace(self, path: str, data: bytes) -> None:
        if self.fails:
            raise DiskFailed("no space left")
        (self.directory / path).write_bytes(data)


def member(directory: Path, leader: NodeId | None, *, fails: bool = False) -> Any:
    node = node_on(BootDisk())
    node.disk = Disk(directory, fails=fails)
    node.driver = SimpleNamespace(leader=leader)
    node.fail = lambda error: (node.errors.append(error), node.failed.set())
    node.fencing = outcast_of(node)
    return node


def test_a_node_that_was_removed_ends_and_does_not_start_again(tmp_path: Path) -> None:
    async def story() -> None:
        node = member(tmp_path, None)
        node.fencing.on_removed()
        node.fencing.on_removed()  # several members say it
        await asyncio.wait_for(node.failed.wait(), 5)
        (error,) = node.errors
        assert str(error).startswith("node n1 has left cluster abababab or was removed from it: delete /")

    assert not has_left(tmp_path)
    asyncio.run(story())
    assert has_left(tmp_path)
    save_config(tmp_path, NodeConfig(name="n1", listen="127.0.0.1:7400"))
    write_identity(tmp_path, Identity(1, "ab" * 16, ME))
    with pytest.raises(Conflict, match=f"delete {tmp_path}, or let it join again"):
        run_directory(tmp_path)


async def test_a_node_that_has_a_leader_is_a_member_whatever_is_said(tmp_path: Path) -> None:
    node = member(tmp_path, NodeId("2" * 16))
    node.fencing.on_removed()
    await asyncio.sleep(0)
    assert (node.errors, node.failed.is_set(), has_left(tmp_path)) == ([], False, False)


@pytest.mark.parametrize("fails", [False, True])
async def test_only_the_scheduler_tells_a_node_that_it_has_left(tmp_path: Path, fails: bool) -> None:
    node = member(tmp_path, None, fails=fails)
    node._led = NodeId("2" * 16)
    node.departures = SimpleNamespace(has_left=lambda: None)
    for sender in (None, NodeId("3" * 16)):
        with pytest.raises(Conflict, match="only the scheduler"):
            await Node._on_left(node, cast(Any, SimpleNamespace(peer=SimpleNamespace(node=sender))))
    await Node._on_left(node, cast(Any, SimpleNamespace(peer=SimpleNamespace(node=node._led))))
    await asyncio.wait_for(node.failed.wait(), 5)
    assert (node.errors, has_left(tmp_path)) == ([], not fails)
