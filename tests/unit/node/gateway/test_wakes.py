"""Which holder a node wakes for its gateway."""

import asyncio
from types import SimpleNamespace

import pytest

from idunno.base.errors import DeadlineExceeded, NotReady
from idunno.gateway.control.messages import Wake
from idunno.node.gateway.wakes import Wakes, in_order
from idunno.worker.hosting.channels import ProcessChannels

pytestmark = pytest.mark.virtual_time

FIRST, SECOND, THIRD = NAMES = tuple(in_order("m", ("n1", "n2", "n3")))


class Node:
    """A holder, with its gateway and its worker."""

    def __init__(self, name, nodes):
        self.name, self.load_s, self.refusal = name, 1.0, ""
        self.has_process = self.is_stopping = self.is_silent = False
        self.loads, self.responses = 0, asyncio.Queue()
        records = [SimpleNamespace(name=one, node=one, state="active") for one in NAMES]
        context = SimpleNamespace(
            name=name,
            server=self,
            channels=ProcessChannels(),
            members=lambda: records,
            machine=SimpleNamespace(roster=SimpleNamespace(nodes=lambda: records)),
            peers=SimpleNamespace(to=nodes.__getitem__),
        )
        self.wakes = Wakes(context, self, self._load)

    async def wake(self, doubted=()):
        self.wakes.submit(Wake("m", 1, NAMES, 1_000.0, doubted))
        return await self.responses.get()

    async def _load(self, model, version, timeout_s):
        if self.refusal:
            raise NotReady(self.refusal)
        self.loads += 1
        await asyncio.sleep(min(self.load_s, timeout_s))
        if self.load_s > timeout_s:
            raise NotReady("it is being loaded")
        self.has_process = True

    def register(self, method, handler):
        self._handler = handler

    async def call(self, method, request, *, timeout_s):
        try:
            async with asyncio.timeout(timeout_s):
                if self.is_silent:
                    await asyncio.Event().wait()
                return await self._handler(SimpleNamespace(request=request))
        except TimeoutError:
            raise DeadlineExceeded("late") from None

    def is_loaded(self, model, version):
        return self.has_process

    def respond(self, woken, data):
        self.responses.put_nowait(woken)

    def sync(self): ...

    check_caught_up = request_start = sync


@pytest.fixture
def nodes():
    made = {}
    made.update((name, Node(name, made)) for name in NAMES)
    return made


async def test_a_holder_whose_process_does_not_serve_comes_last(nodes):
    nodes[FIRST].has_process = True
    assert (await nodes[THIRD].wake()).node == FIRST
    for _ in range(2):
        assert (await nodes[THIRD].wake(doubted=(FIRST,))).node == SECOND
    nodes[THIRD].refusal = "no room"
    assert (await nodes[THIRD].wake(doubted=(FIRST, SECOND))).node == FIRST


async def test_a_holder_that_refused_because_it_slept_keeps_its_place(nodes):
    assert (await nodes[THIRD].wake(doubted=(FIRST,))).node == FIRST


async def test_a_silent_holder_comes_last(nodes):
    nodes[FIRST].is_silent = True
    async with asyncio.timeout(3):
        assert (await nodes[THIRD].wake()).node == SECOND


async def test_all_wait_for_one_slow_load(nodes):
    nodes[FIRST].load_s = 900
    early = asyncio.create_task(nodes[SECOND].wake())
    await asyncio.sleep(500)
    assert (await nodes[THIRD].wake()).node == (await early).node == FIRST
    assert [node.loads for node in nodes.values()] == [1, 0, 0]


async def test_a_holder_that_hangs_during_its_load_is_left_long_before_the_limit(nodes):
    nodes[FIRST].load_s = 100
    wake = asyncio.create_task(nodes[THIRD].wake())
    await asyncio.sleep(10)
    nodes[FIRST].is_silent = True
    async with asyncio.timeout(60):
        assert (await wake).node == SECOND
    await nodes[FIRST].wakes.stop()


async def test_a_node_that_stops_wakes_another_holder(nodes):
    nodes[FIRST].is_stopping = True
    assert (await nodes[FIRST].wake()).node == SECOND


async def test_when_all_nodes_stop_each_loads_for_itself_or_fails_at_once(nodes):
    for node in nodes.values():
        node.is_stopping = True
    assert (await nodes[SECOND].wake()).node == SECOND
    nodes[THIRD].refusal = "its worker is stopping"
    woken = await nodes[THIRD].wake()
    assert (woken.node, woken.has_failed) == ("", True)
    assert "stopping" in woken.reason
