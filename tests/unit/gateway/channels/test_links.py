# Two gateways that ask each other, over TLS on loopback.
from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from idunno.gateway.channels import inbound, outbound
from idunno.gateway.channels.links import LinkConnection
from idunno.gateway.control.messages import GetInvitation, Predict, encode, from_gateway
from idunno.gateway.inference.core.calls import Calls
from idunno.gateway.inference.core.request import Body, ModelRoute, Outputs, deadline_s
from idunno.ipc.inference import BatchResponse, RowsRequest
from tests.support.worker import until
from tests.unit.gateway.fake_replicas import Process, Request, World, hang, has_replica, invite, next_of, world

pytestmark = pytest.mark.real_time

KEY = ("m", 1)
WITH_VOLUME = ModelRoute(model="m", version=1, state="deployed", holders=("n2",), has_volume=True)


@asynccontextmanager
async def linked() -> AsyncIterator[tuple[World, World, Process]]:
    """n1, n2, and the process of n2."""
    async with world() as here, world() as there:
        process = Process(there)
        here.dispatcher.change_routes([ModelRoute(model="m", version=1, state="deployed", holders=("n2",))], [])
        await invite(here, there)
        await until(lambda: has_replica(here))
        yield here, there, process


async def passed_to_node(w: World) -> bytes:
    while not isinstance(from_gateway((packet := await next_of(w.node)).head), Predict):
        pass
    return bytes(packet.data)


async def test_a_gateway_without_the_model_asks_for_a_link_and_does_not_wait_for_it() -> None:
    async with world() as w:
        w.dispatcher.change_routes([ModelRoute(model="m", version=1, state="deployed", holders=("n2",))], [])
        w.submit(content=b"aaaa")
        assert from_gateway((await w.next_packet()).head) == GetInvitation("n2")
        assert await passed_to_node(w) == b"aaaa"


async def test_small_and_large_requests_go_straight_to_the_other_gateway() -> None:
    async with linked() as (here, _, process):
        request = here.submit(content=b"aaaa")
        await process.answer()
        await request.ended()
        assert (request.answer, request.trip.worker) == (Outputs(1, (b'"aaaa"',)), "n2")

        large, content = Request(), b"x" * 1_000_000
        large.content = Body(content)
        here.dispatcher.submit(large)
        message, data = await process.next_batch()
        assert data == content
        process.packets.send(encode(BatchResponse(message.id, [1], 0.001)), [content + b"\n"])
        await large.ended()
        assert large.answer == Outputs(1, (content,))


async def test_the_process_here_answers_until_it_is_busy() -> None:
    async with linked() as (here, _, far):
        near = Process(here)
        here.submit(content=b"slow")
        assert (await near.next_batch())[1] == b"slow"
        request = here.submit(content=b"next")
        await far.answer()
        await request.ended()
        assert request.trip.worker == "n2"


async def test_streams_are_spread_over_the_nodes_although_the_process_here_is_idle() -> None:
    async with linked() as (here, there, _):
        near = Process(here)
        loop = asyncio.get_running_loop()
        calls = Calls(here.dispatcher, loop.time, loop.call_later, 0)
        for _ in range(6):
            request = Request()
            request.content = Body(b"1")
            calls.add(request, "", "open").start()
        await until(lambda: there.dispatcher.load("m") == (1, 2))  # one batch sent, two waiting
        await near.next_batch()
        assert here.dispatcher.load("m") == (1, 2)


async def test_what_another_node_asks_waits_for_the_busy_process_here() -> None:
    async with linked() as (here, _, far):
        near = Process(here)
        here.submit(content=b"slow")
        message, _ = await near.next_batch()
        here.tell(Predict(3, "m", 1, encode(RowsRequest(5, "rules", [1], [4], False, 9.0))), b"from")
        await until(lambda: here.dispatcher.load("m").waiting == 1)
        here.submit(content=b"mine")
        assert (await far.next_batch())[1] == b"mine"
        near.packets.send(encode(BatchResponse(message.id, [1], 0.001)), [b"1\n"])
        assert (await near.next_batch())[1] == b"from"


@pytest.mark.parametrize("fault", ["process dies", "gateway ends", "node is removed", "silence"])
async def test_what_the_other_node_had_is_asked_again(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async with linked() as (here, there, process):
        if fault == "silence":
            monkeypatch.setattr(outbound, "SILENT_S", 0.01)
            monkeypatch.setattr(LinkConnection, "send", lambda *_: None)
        here.submit(content=b"aaaa")
        if fault != "silence":
            await process.next_batch()
            {
                "process dies": process.die,
                "gateway ends": there.dispatcher.inbound.close,
                "node is removed": lambda: there.dispatcher.inbound.retain_nodes(["n2"]),
            }[fault]()
        assert await passed_to_node(here) == b"aaaa"


@pytest.mark.parametrize("fault", ["process dies", "gateway ends"])
async def test_rows_that_may_have_written_to_a_volume_are_not_repeated(fault: str, monkeypatch) -> None:
    async with linked() as (here, there, process):
        here.dispatcher.change_routes([WITH_VOLUME], [])
        request = here.submit()
        await process.next_batch()
        hang(here, monkeypatch)
        assert here.dispatcher.load("m").waiting == 0
        {"process dies": process.die, "gateway ends": there.dispatcher.inbound.close}[fault]()
        await request.ended()
        assert "may have taken effect" in str(request.error)


async def test_a_stream_that_may_have_written_to_a_volume_is_not_opened_again() -> None:
    async with linked() as (here, there, process):
        here.dispatcher.change_routes([WITH_VOLUME], [])
        loop, request = asyncio.get_running_loop(), Request()
        request.content = Body(b"1")
        Calls(here.dispatcher, loop.time, loop.call_later, 0).add(request, "", "open").start()
        await process.next_batch()
        there.dispatcher.inbound.close()
        await request.ended()
        assert "may have taken effect" in str(request.error)


async def test_rows_that_a_process_with_a_volume_has_not_read_wait_for_the_next() -> None:
    assert deadline_s([WITH_VOLUME]) == 150
    async with linked() as (here, there, process):
        for one in (here, there):
            one.dispatcher.change_routes([WITH_VOLUME], [])
        here.submit(content=b"aaaa")
        await until(lambda: there.dispatcher.load("m").batches == 1)
        process.die()
        assert await passed_to_node(here) == b"aaaa"


async def test_what_is_stuck_at_another_node_is_asked_again_and_nothing_follows_it(monkeypatch) -> None:
    async with linked() as (here, _, far):
        stuck = here.submit(content=b"aaaa")
        await far.next_batch()
        hang(here, monkeypatch)
        here.submit(content=b"bbbb")
        await asyncio.sleep(0)
        assert here.dispatcher.load("m") == (1, 2)
        await Process(here).answer()
        await stuck.ended()
        assert (stuck.answer, stuck.trip.worker) == (Outputs(1, (b'"aaaa"',)), None)


async def test_other_gateways_hear_that_a_process_hangs_and_that_it_works_again(monkeypatch) -> None:
    async with linked() as (here, there, process):
        there.submit()
        await until(lambda: there.dispatcher.load("m").batches == 1)
        hang(there, monkeypatch)
        await until(lambda: here.dispatcher.outbound.announced(KEY) == {"n2": (1, 1)})
        request = here.submit()
        await process.answer()
        await process.answer()
        await request.ended()
        assert request.answer is not None


async def test_a_slow_model_is_no_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outbound, "SILENT_S", 0.02)
    async with linked() as (here, _, process):
        pings, send = [], LinkConnection.send
        monkeypatch.setattr(
            LinkConnection, "send", lambda end, message, data=(): (pings.append(message), send(end, message, data))
        )
        request = here.submit()
        await until(lambda: len(pings) > 4 * outbound.PINGS_MAX)
        await process.answer()
        await request.ended()
        assert request.trip.worker == "n2"


async def test_a_gateway_that_stops_leaves_the_routes_and_answers_what_it_has() -> None:
    async with linked() as (here, there, process):
        request = here.submit()
        await until(lambda: there.dispatcher.load("m").batches == 1)
        there.dispatcher.inbound.drain()
        await until(lambda: not has_replica(here))
        await process.answer()
        await request.ended()
        assert request.answer is not None


@pytest.mark.parametrize("wrong", ["ticket", "fingerprint"])
async def test_there_is_no_link_without_the_right_ticket_and_certificate(wrong: str) -> None:
    async with world() as here, world() as there:
        Process(there)
        await invite(here, there, **{wrong: bytes(32)})
        (peer,) = here.dispatcher.outbound._peers.values()
        await until(lambda: peer.is_closed)
        await asyncio.sleep(0)
        assert not has_replica(here)


async def test_a_promotion_ends_the_wait_for_a_silent_holder(monkeypatch) -> None:
    async with linked() as (here, _, process):
        here.dispatcher.change_routes([replace(WITH_VOLUME, volume_holder="n2")], [])
        monkeypatch.setattr(outbound, "SILENT_S", 0.01)
        monkeypatch.setattr(outbound, "PATIENCE_S", 1_000)
        begun = here.submit()
        await process.next_batch()
        monkeypatch.setattr(LinkConnection, "send", lambda *_: None)
        await until(lambda: not has_replica(here))
        assert not begun.finished
        here.dispatcher.change_routes([replace(WITH_VOLUME, volume_holder="n3")], [])
        await begun.ended()
        assert "may have taken effect" in str(begun.error)


async def test_a_holder_that_has_died_while_the_link_was_quiet_gets_no_request(monkeypatch) -> None:
    async with linked() as (here, _, process):
        here.dispatcher.change_routes([replace(WITH_VOLUME, volume_holder="n2")], [])
        monkeypatch.setattr(outbound, "QUIET_S", -1.0)
        served = here.submit()
        await process.answer()
        await served.ended()
        monkeypatch.setattr(outbound, "SILENT_S", 0.01)
        monkeypatch.setattr(LinkConnection, "send", lambda *_: None)
        here.submit(content=b"aaaa")
        assert (served.error, await passed_to_node(here)) == (None, b"aaaa")


async def test_a_new_holder_gets_the_requests_although_the_old_one_is_still_linked() -> None:
    async with linked() as (here, _, _):
        here.dispatcher.change_routes([replace(WITH_VOLUME, state="undeployed", holders=(), volume_holder="n3")], [])
        here.submit()
        while not isinstance(message := from_gateway((await here.next_packet()).head), Predict):
            pass
        assert message.to == "n3"


async def test_a_draining_gateway_waits_for_the_batches_on_their_way(monkeypatch) -> None:
    monkeypatch.setattr(inbound, "CONFIRM_S", 1_000)
    async with linked() as (here, there, _):
        there.dispatcher.drain()
        here.submit()
        assert there.dispatcher.inbound.may_get_batches()
        await until(lambda: not there.dispatcher.inbound.may_get_batches())
        assert there.dispatcher.is_busy
