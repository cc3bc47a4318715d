# Copies of logs: nodes with real services and directories, whose calls stay in this process.
import asyncio
import json
from types import SimpleNamespace

import msgspec
import pytest

from idunno.base.disk import Space
from idunno.base.errors import NotFound, Unavailable
from idunno.grep import child, copy_sender, copy_store
from idunno.grep.by_time import by_time
from idunno.grep.copy_sender import CopySender
from idunno.grep.copy_store import CopyStore
from idunno.grep.log_tail import TAIL_BYTES_MAX, LogTail
from idunno.grep.messages import KEEP_LINES, QUERY, KeepLines, Line, Order, Query
from idunno.grep.service import GrepService
from idunno.membership.core.messages import MemberView
from idunno.node.system.disk import RealDisk
from idunno.wire.calls import Actor, Peer, Role
from tests.unit.grep.support import FakeCall, FakeStream, node_id

pytestmark = pytest.mark.virtual_time


async def at_once(function, *arguments):
    return function(*arguments)


class RoomyDisk(RealDisk):
    free_bytes = 10**11

    async def space(self):
        return Space(self.free_bytes, 10**11)


class ChildHere:
    """The search of child.py, without a process."""

    def __init__(self):
        self.written = []

    async def give(self, order):
        child.run(msgspec.msgpack.decode(order, type=Order), SimpleNamespace(write=self.written.append, flush=int))

    async def read(self):
        return self.written.pop(0)

    async def end(self):
        return 0


class Ring:
    def __init__(self, base, size):
        self.base, self.states = base, dict.fromkeys(range(1, size + 1), "active")
        self.handlers, self.fails, self.calls, self.disks = {}, {}, [], {}
        for number in self.states:
            self.start(number)
        self.tail = LogTail(run=1)
        self.sender = CopySender(self.tail, node_id(1), "n1", self.members, self.peers(1))
        self.sender.start()

    def start(self, number):
        (self.base / f"n{number}" / "logs").mkdir(parents=True, exist_ok=True)
        disk = self.disks[number] = RoomyDisk(str(self.base / f"n{number}"), at_once)
        registrar = SimpleNamespace(register=lambda method, it: self.handlers.update({(number, method.name): it}))
        CopyStore(registrar, disk, self.members, lambda: self.now_ms)
        GrepService(
            registrar, self.peers(number), self.members, node_id(number), disk, spawn=lambda: at_once(ChildHere)
        )

    now_ms = 0

    def members(self):
        return [MemberView(node_id(n), f"n{n}", "a:1", state, 0, 1, 0, "silent") for n, state in self.states.items()]

    def peers(self, sender):
        def to(node):
            number = int(node, 16)

            def handler(method):
                self.calls.append((number, method.name))
                if number in self.fails:
                    raise self.fails[number]
                return self.handlers[number, method.name]

            async def call(method, request, *, timeout_s, body=b""):
                peer = Peer(Actor("node", Role.NODE), node_id(sender))
                return await handler(method)(SimpleNamespace(request=request, body=body, peer=peer))

            return SimpleNamespace(
                call=call, open=lambda method, request, timeout_s: FakeStream(handler(method), request, timeout_s)
            )

        return SimpleNamespace(to=to)

    async def log(self, *numbers):
        for number in numbers:
            self.tail.add(line(number))
        await asyncio.sleep(2)

    def copy(self, holder):
        files = sorted((self.base / f"n{holder}").glob("log-copies/*1.n1.*"), reverse=True)
        return [json.loads(text)["text"] for file in files for text in file.read_text().splitlines()]

    async def grep(self, at, pattern, **more):
        call = FakeCall(Query(pattern, **more))
        answer = await self.handlers[at, QUERY.name](call)
        return [(found.node, json.loads(found.text)["text"], found.gone) for found in call.lines()], answer


def line(number):
    return b'{"time": "2026-01-01T00:00:%02d.000Z", "text": "line %d"}\n' % (number, number)


async def test_lines_reach_the_next_two_nodes_and_then_nothing_runs(tmp_path):
    ring = Ring(tmp_path, 4)
    await ring.log(1, 2)
    await ring.log(3)
    assert [ring.copy(holder) for holder in (2, 3, 4)] == [["line 1", "line 2", "line 3"]] * 2 + [[]]
    await asyncio.sleep(3600)
    assert len(ring.calls) == 4
    ring.tail.add(line(4))
    await ring.sender.stop()
    assert ring.copy(2)[-1] == "line 4"


async def test_a_node_that_refuses_a_copy_is_skipped_and_asked_again_later(tmp_path):
    ring = Ring(tmp_path, 5)
    ring.fails[2], ring.disks[3].free_bytes = Unavailable("restarts"), 0
    await ring.log(1)
    assert ring.copy(4) == ring.copy(5) == ["line 1"]
    ring.disks[3].free_bytes = 10**11
    await asyncio.sleep(copy_sender.REST_S)
    await ring.log(2)
    assert ring.copy(3) == ["line 1", "line 2"]


@pytest.mark.parametrize("fate", ["failed", "not noticed yet", "removed"])
async def test_the_newest_copy_answers_for_a_node_that_is_gone(tmp_path, fate):
    ring = Ring(tmp_path, 4)
    await ring.log(1)
    assert (await ring.grep(4, "line"))[0] == [], "the node answers for itself, and its own log is empty here"
    ring.fails[2] = Unavailable("restarts")
    await ring.log(2)
    ring.fails = {1: Unavailable("dead")}
    if fate == "failed":
        ring.states[1] = "failed"
    elif fate == "removed":
        del ring.states[1]
    for number in (2, 3, 4):
        ring.start(number)
    for nodes in ([], ["n1"]):
        lines, answer = await ring.grep(2, "line", nodes=nodes)
        assert lines == [("n1", "line 1", True), ("n1", "line 2", True)]
        assert (answer.counts["n1"], answer.gone["n1"].until) == (2, "2026-01-01T00:00:02.000Z")
        assert ("n1" in answer.unreachable) == (fate != "removed")
    assert (await ring.grep(2, "line", nodes=["n3"]))[0] == []


async def test_an_old_copy_is_no_longer_searched(tmp_path):
    ring = Ring(tmp_path, 2)
    await ring.log(1)
    del ring.states[1]
    ring.now_ms = (copy_store.KEPT_S + 1) * 1000
    with pytest.raises(NotFound):
        await ring.grep(2, "line", nodes=["n1"])


async def test_repeated_lines_are_written_once_and_a_gap_is_named(tmp_path):
    ring = Ring(tmp_path, 2)
    for first, numbers in ((0, [0, 1]), (0, [0, 1]), (1, [1, 2]), (5, [5])):
        body = b"".join(map(line, numbers))
        await ring.peers(1).to(node_id(2)).call(KEEP_LINES, KeepLines("n1", 7, first), body=body, timeout_s=1)
    assert ring.copy(2) == ["line 0", "line 1", "line 2", "lines are missing in this copy", "line 5"]


async def test_copies_are_bounded_and_that_of_a_dead_node_goes_last(tmp_path, monkeypatch):
    monkeypatch.setattr(copy_store, "FILE_BYTES_MAX", 2 * len(line(1)))
    monkeypatch.setattr(copy_store, "COPIES_MAX", 2)
    ring = Ring(tmp_path, 5)
    for number in range(1, 6):
        await ring.log(number)
    assert ring.copy(2) == ["line 3", "line 4", "line 5"]
    ring.states[1] = "failed"
    for sender in (3, 4, 5):
        ring.now_ms += 1000
        request = KeepLines(f"n{sender}", 1, 0)
        await ring.peers(sender).to(node_id(2)).call(KEEP_LINES, request, body=line(1), timeout_s=1)
    assert {path.name.split(".")[1] for path in (tmp_path / "n2" / "log-copies").iterdir()} == {"n1", "n5"}


def test_the_tail_drops_its_oldest_lines():
    tail = LogTail(run=1)
    for _ in range(6):
        tail.add(b"x" * (TAIL_BYTES_MAX // 4))
    assert [(first, len(lines)) for first, lines in map(tail.since, (0, 5, 6))] == [(2, 4), (5, 1), (6, 0)]


def test_lines_are_merged_by_time_and_one_without_a_time_keeps_its_place():
    texts = [("a", "2026-01-01T00:00:01.5Z x"), ("a", "  more of x"), ("b", "2026-01-01 00:00:01,25 y")]
    texts += [("a", line(3).decode()), ("b", line(2).decode())]
    lines = [Line(node, "log", number, text) for number, (node, text) in enumerate(texts)]
    assert [found.line for found in by_time(lines)] == [2, 0, 1, 4, 3]
