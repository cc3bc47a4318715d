# One query over a ring of nodes with logs of their own, with real
# children and fake ones.
from __future__ import annotations

import asyncio
import gzip
import json
import signal
from pathlib import Path
from typing import Any

import msgspec
import pytest

from idunno.base.errors import (
    ConnectionLost,
    DeadlineExceeded,
    Exhausted,
    IdunnoError,
    InternalError,
    InvalidArgument,
    NotFound,
)
from idunno.grep.messages import QUERY, SEARCH, Line, LineBatch, NodeResult, Order, Query
from idunno.grep.process import Child, spawn_child
from idunno.grep.service import QUERIES_MAX, SEARCH_S_MAX, SEARCHES_MAX
from tests.unit.grep.support import FakeCall, Ring, node_id


class FakeChild:
    """Answers with what it is given; then hangs if told so."""

    def __init__(self, *answers: Any, hang: bool = False, status: int = 0) -> None:
        self._data = [msgspec.msgpack.encode(answer) for answer in answers]
        self._hang, self._status, self.ended = hang, status, 0
        self.started = asyncio.Event()

    async def give(self, order: bytes) -> None:
        self.started.set()

    async def read(self) -> bytes:
        if self._data:
            return self._data.pop(0)
        if self._hang:
            await asyncio.Event().wait()
        return b""

    async def end(self) -> int:
        self.ended += 1
        return self._status

    async def spawn(self) -> Child:
        return self


def batch(text: str) -> tuple[str, bytes]:
    return "lines", msgspec.msgpack.encode(LineBatch([Line("n1", "node.jsonl", 1, text)]))


DONE = ("done", NodeResult(1, 0.1, False))


@pytest.mark.slow
async def test_all_living_nodes_are_searched_rotated_and_compressed_files_included(tmp_path: Path) -> None:
    ring = Ring(tmp_path, 3)
    ring.write(1, "node.jsonl", "now needle", "hay")
    ring.write(1, "node.jsonl.1", "before needle")
    ring.write(1, "node.jsonl.2.gz", "long ago needle")
    ring.write(1, "other.txt", "needle that is no log")
    ring.write(2, "node.jsonl", "hay", "needle in two")
    lines, answer = await ring.ask(Query("needle"), at=2)
    assert answer.counts == {"n1": 3, "n2": 1, "n3": 0}
    assert (answer.unreachable, answer.truncated) == ({}, False)
    assert answer.node_seconds.keys() == {"n1", "n2", "n3"}
    first = [(line.file, line.line, json.loads(line.text)["text"]) for line in lines if line.node == "n1"]
    assert first == [
        ("node.jsonl.2.gz", 1, "long ago needle"),
        ("node.jsonl.1", 1, "before needle"),
        ("node.jsonl", 1, "now needle"),
    ]
    only, answer = await ring.ask(Query("needle", nodes=["n1"], limit=2))
    assert ([line.node for line in only], answer.truncated) == (["n1", "n1"], True)
    counted, answer = await ring.ask(Query("needle", count_only=True, nodes=[node_id(1), "n2"]))
    assert (counted, answer.counts) == ([], {"n1": 3, "n2": 1})


@pytest.mark.slow
async def test_logs_that_logrotate_has_renamed_are_searched_or_named(tmp_path: Path) -> None:
    ring = Ring(tmp_path, 1)
    names = [
        "node.jsonl-20261221.gz",
        "node.jsonl-20261222",
        "node.jsonl-20261222-1766361600",
        "node.jsonl.1",
        "node.jsonl",
    ]
    for name in reversed(names):
        ring.write(1, name, "needle")
    ring.write(1, "node.jsonl.swp", "needle of an editor")
    lines, answer = await ring.ask(Query("needle"))
    assert [line.file for line in lines] == names
    assert answer.unreachable == {}
    ring.write(1, "node.jsonl-20261220.zst", "needle")
    _, answer = await ring.ask(Query("needle"))
    assert answer.counts == {"n1": 5}
    assert answer.unreachable["n1"].startswith("incomplete: node.jsonl-20261220.zst: not searched")


@pytest.mark.slow
async def test_more_lines_than_a_pipe_holds_arrive_whole_and_in_order(tmp_path: Path) -> None:
    ring = Ring(tmp_path, 1)
    ring.write(1, "node.jsonl", *(f"line {n} " + "x" * 200 for n in range(20_000)))
    lines, answer = await ring.ask(Query("line", limit=100_000))
    assert answer.counts == {"n1": 20_000}
    assert [line.line for line in lines] == list(range(1, 20_001))


@pytest.mark.slow
async def test_a_pattern_that_never_ends_is_killed_at_the_deadline_and_the_rest_is_complete(tmp_path: Path) -> None:
    ring = Ring(tmp_path, 2)
    ring.write(1, "node.jsonl", "a" * 64)
    ring.write(2, "node.jsonl", "hay")
    _, answer = await ring.ask(Query("(a+)+b"), timeout_s=1.5)
    assert answer.counts == {"n2": 0}
    assert answer.unreachable["n1"].startswith("deadline-exceeded: ")


@pytest.mark.slow
async def test_dead_failing_and_half_read_nodes_are_named_and_the_rest_is_complete(tmp_path: Path) -> None:
    ring = Ring(tmp_path, 6)
    for number in range(1, 7):
        ring.write(number, "node.jsonl", "needle")
    (tmp_path / "n2/logs/node.jsonl.1.gz").write_bytes(gzip.compress(b"needle\n" * 1_000)[:-20])
    ring.states[3], ring.states[6] = "failed", "stopped"
    ring.dead[4] = "n4 refused the connection"

    async def dies(call: FakeCall) -> NodeResult:
        await call.send(note=batch("needle")[1])
        raise ConnectionLost("n5 is gone")

    ring.handlers[5, SEARCH.name] = dies
    lines, answer = await ring.ask(Query("needle"))
    assert answer.counts["n1"] == 1
    assert set(answer.counts) == {"n1", "n2"}
    assert answer.unreachable["n2"].startswith("incomplete: node.jsonl.1.gz: ")
    assert answer.unreachable["n3"] == "failed: no refutation"
    assert answer.unreachable["n4"] == "unavailable: n4 refused the connection"
    assert answer.unreachable["n5"] == "connection-lost: n5 is gone"
    assert answer.unreachable["n6"].startswith("stopped: ")
    assert len([line for line in lines if line.node == "n1"]) == 2  # its own, and what n5 sent before it died


async def test_an_asker_that_goes_away_ends_the_children_everywhere(tmp_path: Path) -> None:
    children: list[FakeChild] = []

    async def spawn() -> Child:
        children.append(FakeChild(batch("needle"), hang=True))
        return children[-1]

    ring = Ring(tmp_path, 3, spawn)
    asking = asyncio.ensure_future(ring.ask(Query("needle")))
    async with asyncio.timeout(5):
        while len(children) < 3:  # noqa: ASYNC110  a turn of the loop each
            await asyncio.sleep(0)
        for child in children:
            await child.started.wait()
    asking.cancel()
    await asyncio.gather(asking, return_exceptions=True)
    assert [child.ended for child in children] == [1, 1, 1]
    assert all(service._searches == service._queries == 0 for service in ring.services.values())


@pytest.mark.slow
async def test_a_real_child_is_reaped_when_its_asker_goes_away(tmp_path: Path) -> None:
    started: list[Child] = []

    async def spawn() -> Child:
        started.append(await spawn_child())
        return started[-1]

    ring = Ring(tmp_path, 1, spawn)
    ring.write(1, "node.jsonl", *("needle" + "x" * 1_000 for _ in range(20_000)))
    call = FakeCall(Query("needle", limit=100_000))
    call.items = asyncio.Queue(maxsize=1)  # an asker that takes one batch and no more: child and pipe are full
    asking = asyncio.ensure_future(ring.handlers[1, QUERY.name](call))
    async with asyncio.timeout(10):
        await call.items.get()
        asking.cancel()
        await asyncio.gather(asking, return_exceptions=True)
        assert await started[0].end() == -9


@pytest.mark.parametrize(
    ("child", "error", "says"),
    [
        (FakeChild(("error", "disk-failed", "cannot read node.jsonl: denied")), IdunnoError, "denied"),
        (FakeChild(status=-9), Exhausted, "short of memory"),
        (FakeChild(status=-signal.SIGXCPU), Exhausted, "CPU time"),
        (FakeChild(("what", 1)), InternalError, "understand"),
        (FakeChild(hang=True), DeadlineExceeded, "within 0.1 s"),
    ],
)
async def test_how_a_search_fails(tmp_path: Path, child: FakeChild, error: type[IdunnoError], says: str) -> None:
    ring = Ring(tmp_path, 1, child.spawn)
    with pytest.raises(error, match=says):
        await ring.handlers[1, SEARCH.name](FakeCall(Query("x"), 0.1))
    assert child.ended >= 1


async def test_a_bad_query_is_refused_before_anybody_is_asked(tmp_path: Path) -> None:
    ring = Ring(tmp_path, 1)
    with pytest.raises(InvalidArgument, match="at character 1"):
        await ring.ask(Query("["))
    with pytest.raises(NotFound, match="n9; see `idunno members`"):
        await ring.ask(Query("x", nodes=["n1", "n9"]))


async def test_searches_and_queries_are_bounded(tmp_path: Path) -> None:
    ring = Ring(tmp_path, 2, FakeChild(hang=True).spawn)

    async def hangs(_: FakeCall) -> NodeResult:
        await asyncio.Event().wait()
        raise AssertionError("never set")

    ring.handlers[2, SEARCH.name] = hangs
    elsewhere = [asyncio.ensure_future(ring.ask(Query("x", nodes=["n2"]))) for _ in range(QUERIES_MAX)]
    searches = [ring.handlers[1, SEARCH.name](FakeCall(Query("x"))) for _ in range(SEARCHES_MAX)]
    here = [asyncio.ensure_future(search) for search in searches]
    for _ in range(10):
        await asyncio.sleep(0)
    with pytest.raises(Exhausted, match=f"{QUERIES_MAX} searches"):
        await ring.ask(Query("x"))
    with pytest.raises(Exhausted, match=f"{SEARCHES_MAX} searches"):
        await ring.handlers[1, SEARCH.name](FakeCall(Query("x")))
    for task in elsewhere + here:
        task.cancel()
    await asyncio.gather(*elsewhere, *here, return_exceptions=True)


async def test_no_asker_can_give_a_search_more_than_its_longest_time(tmp_path: Path) -> None:
    class Heard(FakeChild):
        async def give(self, order: bytes) -> None:
            seconds.append(msgspec.msgpack.decode(order, type=Order).seconds_max)

    seconds: list[int] = []

    ring = Ring(tmp_path, 1, Heard(DONE, hang=True).spawn)
    week_s = 7 * 24 * 3600.0
    await ring.handlers[1, SEARCH.name](FakeCall(Query("x"), week_s))
    assert seconds == [SEARCH_S_MAX + 1]
