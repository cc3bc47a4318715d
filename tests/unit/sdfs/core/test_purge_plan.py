# Which trash goes early: only what helps nodes that can get room, the oldest first, and no more
# than is needed.
from __future__ import annotations

from collections import Counter

import pytest

from idunno.base.disk import Space
from idunno.base.ids import BlockId, NodeId
from idunno.coordinator.state_machine.schema.records import Block, VersionRecord
from idunno.coordinator.state_machine.state.trash import TrashEntry
from idunno.sdfs.core import purge_plan
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.core.placement import Candidate
from idunno.sdfs.core.purge_plan import Choice, blocks_of, for_machines, for_puts, lacking

CONFIG = SdfsConfig(floor_bytes=1_000, floor_percent=0)
NODES = [NodeId(f"n{number}") for number in range(1, 7)]


@pytest.fixture(autouse=True)
def small_numbers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(purge_plan, "ROOM_BYTES", 15)
    monkeypatch.setattr(purge_plan, "SPARE_BYTES", 5)


def node(number: int, free: int | None, *, presence: str = "present", problem: str = "") -> Candidate:
    space = None if free is None else Space(free, 10_000)
    return Candidate(NODES[number - 1], "", "", presence, space, problem)


def chosen(wanted: list[int], trash: str, *, files: str = "") -> tuple[list[int], bool]:
    """`trash`: entries from 1 on, each with the blocks of its one version; a block has 10 bytes,
    and lies on n1 and n2."""
    counts = Counter(trash.replace(" ", "") + files)
    choice = Choice(dict(zip(NODES, wanted, strict=False)), lambda block: counts[block], lambda _: NODES[:2])
    for number, names in enumerate(trash.split(), 1):
        blocks = tuple(Block(BlockId(name), 10) for name in names)
        entry = TrashEntry(number, "", (VersionRecord(1, 0, blocks, 0, "ann", ""),), 0, "ann")
        for block in () if choice.done else blocks_of(entry):
            choice.look_at(entry, block)
    return sorted(choice.entries), choice.enough


def test_as_many_nodes_get_room_as_a_set_of_copies_lacks_and_those_that_need_least() -> None:
    def lack(*free: int) -> list[NodeId]:
        return [disk.node for disk in lacking([node(number, each) for number, each in enumerate(free, 1)], CONFIG)]

    assert lack(0, 0, 1_015, 1_015, 1_015, 1_015) == []
    assert lack(0, 990, 1_014, 1_015, 1_015, 1_015) == [NODES[2]]
    assert lack(0, 990, 1_014, 1_015, 1_015) == [NODES[2], NODES[1]]
    assert lack(0, 1_015) == [NODES[0]]


def test_who_can_take_blocks_at_all() -> None:
    among = [
        node(1, 900, problem="cannot write: no space left"),
        node(2, 1_001, problem="input/output error"),
        node(3, 900, presence="failed"),
        node(4, None),
        node(5, 1_002),
    ]
    assert [(disk.node, disk.room_bytes) for disk in lacking(among, CONFIG)] == [(NODES[4], 2), (NODES[0], -100)]


def test_what_puts_need_and_what_machines_do() -> None:
    disks = lacking([node(1, 1_010), node(2, 500), node(3, 400)], CONFIG)
    assert for_puts(disks) == {NODES[0]: 10, NODES[1]: 520, NODES[2]: 620}
    assert for_machines(disks) == {NODES[2]: 100}


def test_the_oldest_go_until_there_is_some_to_spare_and_it_is_said_whether_that_is_enough() -> None:
    assert chosen([20, 15], "a b c") == ([1, 2], True)
    assert chosen([35, 15], "a b c") == ([1, 2, 3], True)  # nothing to spare
    assert chosen([36, 15], "a b c") == ([1, 2, 3], False)
    assert chosen([0, 0, 20], "a b c") == ([], False)  # they lie elsewhere


def test_a_block_is_free_when_all_go_that_mention_it() -> None:
    assert chosen([20], "a f fb aab c", files="f") == ([1, 3, 4], True)
