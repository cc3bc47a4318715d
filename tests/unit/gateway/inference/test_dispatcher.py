# From a prediction to its response: processes, nodes, and what happens when they end.
from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from idunno.base.causes.cause import Cause, Why
from idunno.base.errors import NotReady, Unavailable
from idunno.gateway.channels.node_link import NodeLink
from idunno.gateway.control.messages import ChannelFree, Predict, Predicted, encode, from_gateway
from idunno.gateway.inference import dispatcher as predictions
from idunno.gateway.inference.core.request import Body, InferenceRequest, ModelRoute, Outputs
from idunno.gateway.inference.core.routing import LatencyTracker
from idunno.gateway.inference.dispatcher import Dispatcher
from idunno.gateway.inference.pool import BYPASS_AFTER
from idunno.gateway.protocols.common.predictions import check_serves
from idunno.ipc.chunk_size import FIRST_ROWS
from idunno.ipc.inference import BatchResponse, BodyRequest, Output, Refusal, RowsRequest, StreamRequest
from idunno.ipc.packets import Ended, Packets, pair
from tests.support.worker import until
from tests.unit.gateway.fake_replicas import Process, Request, hang, next_of, world

pytestmark = pytest.mark.real_time


async def test_requests_that_come_together_are_asked_together_and_answered_each() -> None:
    async with world() as w:
        process = Process(w)
        one, two, three = w.submit(content=b"aaaa"), w.submit(content=b"bbbbcccc"), w.submit(content=b"dddd")
        refusal = Refusal(0, "invalid-argument", "no")
        assert await process.answer([refusal]) == 3
        await three.ended()
        assert (type(one.error).__name__, str(one.error)) == ("InvalidArgument", "no")
        assert two.answer == Outputs(1, (b'"bbbb"', b'"cccc"'))
        assert three.answer == Outputs(1, (b'"dddd"',))


async def test_who_left_and_who_is_late_gets_no_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(predictions, "SWEEP_S", 0.01)
    async with world() as w:
        process = Process(w)
        asked = w.submit(in_s=0.05)
        await process.next_batch()
        left, waiting = w.submit(), w.submit(in_s=0.05)
        w.dispatcher.cancel(left)
        await asked.ended()
        await waiting.ended()
        assert "timed out waiting for model m" in str(asked.error)
        assert "in the queue" in str(waiting.error)
        assert left.answer is left.error is None


async def test_at_the_end_of_a_drain_each_request_is_refused_wherever_it_is() -> None:
    async with world() as w:
        process, running, stopping = Process(w), w.submit(), Unavailable("stopping")
        await process.next_batch()
        queued = w.submit()
        w.dispatcher.fail_all(stopping)
        assert [one.error for one in (running, queued, w.submit())] == [stopping] * 3


async def test_who_is_late_does_not_wait_for_another_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(predictions, "SWEEP_S", 0.01)
    async with world() as w:
        late, patient = w.submit(in_s=0.05), w.submit()
        asked, _ = await w.asked()
        await late.ended()
        assert "timed out waiting for model m" in str(late.error)
        w.tell(Predicted(asked.id, encode(BatchResponse(1, [1, 1], 0.001))), b"1\n2\n")
        await patient.ended()
        assert patient.answer == Outputs(1, (b"2",))


async def test_what_was_in_a_process_that_died_is_asked_again_alone_and_what_kills_twice_is_refused() -> None:
    async with world() as w:
        first, second = Process(w), Process(w)
        good, poison = w.submit(content=b"good"), w.submit(content=b"evil")
        victim = second if (await next_question(first, second)) is second else first
        other = first if victim is second else second
        victim.die()
        for _ in range(2):
            message, data = await other.next_batch()
            assert isinstance(message, RowsRequest)
            assert message.rows == [1]  # alone
            if data == b"evil":
                other.packets.send(encode(BatchResponse(0, [], 0.0, died="exit status 3; last lines: a secret")), [])
                other.die()
                break
            other.packets.send(encode(BatchResponse(message.id, [1], 0.001)), [b'"good"\n'])
        await good.ended()
        await poison.ended()
        assert good.answer == Outputs(1, (b'"good"',))
        assert "crashed two processes" in str(poison.error)
        Process(w)
        again = w.submit(content=b"evil")
        await again.ended()
        assert "is refused for 10 minutes" in str(again.error)
        for error in map(str, (poison.error, again.error)):
            assert ("exit status 3" in error, "`idunno predict " in error, "secret" in error) == (True, True, False)


@pytest.mark.parametrize("is_sent", [False, True])
async def test_a_request_is_not_blamed_for_a_process_that_never_read_it(is_sent) -> None:
    async with world() as w:
        first, request = Process(w), w.submit()
        await first.next_batch()
        second = Process(w)
        first.die()
        if is_sent:
            await until(lambda: w.dispatcher.load("m").batches == 2)
        else:  # the gateway does not see the end until it sends
            asyncio.get_running_loop().remove_reader((channel := w.dispatcher._pools["m", 1].idle[0]).fileno())
            second.die()
            await until(lambda: bool(channel.in_flight))
            asyncio.get_running_loop().add_reader(channel.fileno(), channel.on_readable)
        third = Process(w)
        second.die()
        await third.answer()
        await request.ended()
        assert request.answer == Outputs(1, (b'"row1"',))


async def test_a_request_that_ran_into_the_models_timeout_costs_no_second_process() -> None:
    async with world() as w:
        first, request = Process(w), w.submit()
        await first.next_batch()
        second = Process(w)
        first.packets.send(
            encode(BatchResponse(0, [], 0.0, died="it hung for 60 s", died_of=Cause(Why.KILLED_AT_TIMEOUT))), []
        )
        first.die()
        await request.ended()
        assert "60 s" in str(request.error)
        assert second.packets.receive() is None


@pytest.mark.parametrize("then", ["it hangs on", "it dies", "it answers"])
async def test_what_is_stuck_in_a_process_has_one_more_try_and_the_first_answer_counts(then, monkeypatch) -> None:
    async with world() as w:
        first = Process(w)
        request = w.submit(content=b"aaaa")
        message, _ = await first.next_batch()
        second, third = Process(w), Process(w)
        hang(w, monkeypatch)
        hang(w, monkeypatch)
        if then == "it dies":
            first.die()
            await until(lambda: first.number not in w.dispatcher._pools["m", 1].channels)
        elif then == "it answers":
            first.packets.send(encode(BatchResponse(message.id, [1], 0.001)), [b'"aaaa"\n'])
            await request.ended()
        await second.answer()
        await request.ended()
        assert request.answer == Outputs(1, (b'"aaaa"',))
        assert request.trip.returned
        assert third.packets.receive() is None


async def test_a_slow_model_does_not_run_twice_in_its_only_process_and_is_waited_for_next_time(monkeypatch) -> None:
    async with world() as w:
        process = Process(w)
        request = w.submit()
        await until(lambda: w.dispatcher.load("m").batches == 1)
        hang(w, monkeypatch)
        await process.answer(took_s=7.0)
        await request.ended()
        assert (request.error, w.dispatcher.load("m")) == (None, (1, 0))
        assert LatencyTracker().stuck_after_s(w.dispatcher._peaks["m", 1]) == 28.0


async def test_what_killed_processes_is_refused_as_a_whole_and_by_that_version_alone() -> None:
    async with world() as w:
        content = b"evil" * 3_000  # more rows than are asked at once
        first, second = Process(w), Process(w)
        request = w.submit(content=content)
        await first.next_batch()
        first.die()
        await second.answer()  # another part
        await second.next_batch()
        second.die()
        await request.ended()
        assert "crashed two processes" in str(request.error)
        request = w.submit(content=content)
        assert "is refused for 10 minutes" in str(request.error)
        w.dispatcher.change_routes([ModelRoute(model="m", version=2, state="deployed")], [])
        assert w.submit(content=content).error is None  # the new version may have mended that


async def next_question(*processes: Process) -> Process:
    found: list[Process] = []

    def arrived() -> bool:
        found.extend(one for one in processes if one.packets.receive() is not None)
        return bool(found)

    await until(arrived)
    return found[0]


@pytest.mark.parametrize(
    "answer",
    [
        {"rows": [1, 1]},
        {"rows": [2]},
        {"outputs": [Output("y", "no type", [1], 4)]},
        {"rows": [0], "refused": [Refusal(7, "invalid-argument", "")]},
    ],
)
async def test_a_response_that_does_not_fit_fails_only_its_requests(answer: dict[str, Any]) -> None:
    async with world() as w:
        process = Process(w)
        request = w.submit()
        await process.answer(**answer)
        await request.ended()
        assert "does not match" in str(request.error)
        request = w.submit()
        await process.answer()
        await request.ended()
        assert request.answer is not None


@pytest.mark.parametrize(
    ("more", "size", "said"),
    [
        ({}, 300_000, "is larger than"),
        ({"notes": {0: "x" * 300_000}}, 0, "is larger than"),
        ({"rows": [10**9]}, 0, "broke the protocol"),
        ({"outputs": [Output("y", "json", [1], -1)]}, 0, "broke the protocol"),
        ({"outputs": [Output("y", "int8", [2**62] * 100, 0)]}, 0, "broke the protocol"),
    ],
)
async def test_a_process_cannot_make_the_gateway_take_any_memory(monkeypatch, more, size, said) -> None:
    for name in ("HEAD_BYTES_MAX", "DATA_BYTES_MAX"):
        monkeypatch.setattr(f"idunno.gateway.channels.channel.{name}", 200_000)
    async with world() as w:
        process = Process(w)
        request = w.submit()
        message, _ = await process.next_batch()
        process.packets.send(
            encode(BatchResponse(**{"id": message.id, "rows": [1], "took_s": 0, **more})), [b"\n" * size]
        )
        await request.ended()
        assert said in str(request.error)
        request = w.submit()
        await process.answer()
        await request.ended()
        assert request.answer is not None


async def test_a_note_goes_to_the_client_whose_file_it_is_about() -> None:
    async with world() as w:
        process = Process(w)
        requests = [w.submit(), w.submit()]
        await process.answer(notes={1: "b, a"})
        for request in requests:
            await request.ended()
        assert [request.answer.note for request in requests if request.answer] == ["", "b, a"]


async def test_a_response_in_parts_keeps_its_note() -> None:
    async with world() as w:
        process = Process(w)
        request = w.submit(content=b"aaaa" * (FIRST_ROWS + 1))
        await process.answer(notes={0: "it waited"})
        await process.answer()
        await request.ended()
        assert request.answer.note == "it waited"


async def test_a_process_does_not_choose_what_its_refusal_means() -> None:
    async with world() as w:
        process = Process(w)
        request = w.submit()
        await process.answer([Refusal(0, "unauthenticated", "who are you?")])
        await request.ended()
        assert type(request.error).__name__ == "ModelFailed"


async def test_a_model_without_a_process_here_is_asked_through_the_node() -> None:
    async with world() as w:
        one, two = w.submit(content=b"aaaa"), w.submit(content=b"bbbb")
        asked, data = await w.asked()
        assert (asked.model, asked.version, data) == ("m", 1, b"aaaabbbb")
        answer = encode(BatchResponse(77, [1, 1], 0.001))
        w.tell(Predicted(asked.id, answer), b"1\n2\n")
        await two.ended()
        assert (one.answer, two.answer) == (Outputs(1, (b"1",)), Outputs(1, (b"2",)))

        request = w.submit()
        asked, _ = await w.asked()
        w.tell(Predicted(asked.id, code="model-failed", text="no node would do better"))
        await request.ended()
        assert str(request.error) == "no node would do better"

        request = w.submit()
        asked, _ = await w.asked()
        process = Process(w)  # it is loaded here meanwhile
        w.tell(Predicted(asked.id, again=True))
        await process.answer()
        await request.ended()
        assert request.answer is not None


async def test_a_response_to_an_earlier_gateway_is_given_to_nobody() -> None:
    async with world() as before, world() as w:
        before.submit(content=b"mine")
        earlier, _ = await before.asked()
        request = w.submit(content=b"your")
        asked, _ = await w.asked()
        w.tell(Predicted(earlier.id, encode(BatchResponse(1, [1], 0.001))), b'"mine"\n')
        w.tell(Predicted(asked.id, encode(BatchResponse(1, [1], 0.001))), b'"your"\n')
        await request.ended()
        assert request.answer == Outputs(1, (b'"your"',))


async def test_a_batch_of_another_node_is_asked_as_it_is_and_never_passed_on() -> None:
    async with world() as w:
        process = Process(w)
        message = encode(RowsRequest(5, "rules", [1, 1], [8], False, 9.0))
        w.tell(Predict(3, "m", 1, message), b"aaaabbbb")
        assert await process.answer() == 2
        packet = await w.next_packet()
        answer = from_gateway(packet.head)
        assert isinstance(answer, Predicted)
        assert (answer.id, bytes(packet.data)) == (3, b'"aaaa"\n"bbbb"\n')

        w.tell(Predict(4, "m", 1, message), b"aaaabbbb")
        await process.next_batch()
        process.die()
        answer = from_gateway((await w.next_packet()).head)
        assert isinstance(answer, Predicted)
        assert answer.died
        w.tell(Predict(5, "m", 1, message), b"aaaabbbb")
        answer = from_gateway((await w.next_packet()).head)
        assert isinstance(answer, Predicted)
        assert answer.code == "not-ready"


async def test_no_answer_to_another_node_is_lost_when_this_one_is_slow_to_read() -> None:
    async with world() as w:
        process, row = Process(w), b"a" * 90_000
        for number in range(6):
            w.tell(Predict(number, "m", 1, encode(RowsRequest(0, "rules", [1], [4], False, 9.0))), b"aaaa")
            message, _ = await process.next_batch()
            assert process.packets.send(encode(BatchResponse(message.id, [1], 0.001)), [row, b"\n"])
            await until(lambda: w.dispatcher.load("m").waiting == 0 and process.packets.receive() is None)
        answers = [from_gateway((await w.next_packet()).head) for _ in range(6)]
        assert [answer.id for answer in answers if isinstance(answer, Predicted)] == list(range(6))


async def test_a_channel_that_closes_answers_what_is_in_flight_and_gets_nothing_more() -> None:
    async with world() as w:
        old, new = Process(w), None
        request = w.submit()
        message, _ = await old.next_batch()
        w.dispatcher.drain_channel(old.number)
        new = Process(w)
        other = w.submit()
        await new.answer()
        await other.ended()
        assert from_gateway((await w.next_packet()).head) == ChannelFree(old.number, later=True)
        old.packets.send(encode(BatchResponse(message.id, [1], 0.001)), [b"1\n"])
        await request.ended()
        assert request.answer == Outputs(1, (b"1",))
        assert from_gateway((await w.next_packet()).head) == ChannelFree(old.number)
        w.dispatcher.drain_channel(new.number)  # idle
        assert from_gateway((await w.next_packet()).head) == ChannelFree(new.number)


async def test_only_a_channel_without_queued_or_running_requests_is_closed_as_idle() -> None:
    async with world() as w:
        process, request = Process(w), w.submit()
        assert not w.dispatcher.close_if_idle(process.number)
        message, _ = await process.next_batch()
        assert not w.dispatcher.close_if_idle(process.number)
        process.packets.send(encode(BatchResponse(message.id, [1], 0.001)), [b"1\n"])
        await request.ended()
        assert w.dispatcher.close_if_idle(process.number)
        w.submit()
        assert (await w.asked())[0].model == "m"


@pytest.mark.virtual_time
@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_stream_whose_gateway_is_gone_holds_a_process_only_until_it_expires(is_replaced) -> None:
    async with world() as w:
        w.dispatcher.clock = asyncio.get_running_loop().time
        process = Process(w)
        opening = StreamRequest(0, "json", [1], False, 20.0, stream=7, step="open", keep_s=30.0)
        w.tell(Predict(1, "m", 1, encode(opening)), b"1")
        message, _ = await process.next_batch()
        process.packets.send(encode(BatchResponse(message.id, [1], 0.001, streamed=True, open_streams=1)), [b"[]\n"])
        assert isinstance(from_gateway((await w.next_packet()).head), Predicted)
        await asyncio.sleep(10)
        if is_replaced:
            w.dispatcher.drain_channel(process.number)
            assert from_gateway((await w.next_packet()).head) == ChannelFree(process.number, later=True)
        await asyncio.sleep(19)
        assert w.dispatcher.is_busy
        await asyncio.sleep(2)
        assert not w.dispatcher.is_busy
        if is_replaced:
            assert from_gateway((await w.next_packet()).head) == ChannelFree(process.number)


async def test_a_channel_that_is_told_again_is_still_one_and_loses_no_answer() -> None:
    async with world() as w:
        process = Process(w)
        here, there = pair()
        w.dispatcher.open(process.number, ("m", 1), Packets(here))
        with pytest.raises(Ended):
            Packets(there).receive()  # the second descriptor is closed
        one = w.submit(content=b"aaaa")
        await asyncio.sleep(0)
        two = w.submit(content=b"bbbb")
        for request in (one, two):
            assert await process.answer() == 1
            await request.ended()
        assert (one.answer, two.answer) == (Outputs(1, (b'"aaaa"',)), Outputs(1, (b'"bbbb"',)))


async def test_a_model_whose_only_node_is_away_is_not_called_undeployed() -> None:
    async with world() as w:
        route = ModelRoute(model="m", version=1, state="undeployed", reason="n3 is away", fits_nowhere=True)
        w.dispatcher.change_routes([route], [])
        request = w.submit()
        await request.ended()
        assert str(request.error).startswith("model m is unavailable: n3 is away")
        with pytest.raises(NotReady, match="model m is unavailable: n3 is away"):
            check_serves(route)


@pytest.mark.parametrize(
    ("model", "version", "state", "told"),
    [
        ("x", 0, "deployed", "there is no model 'x'"),
        ("m", 7, "deployed", "version 7 of model m does not serve: version 1 does"),
        ("m", 0, "failed", "model m is failed: no memory"),
    ],
)
async def test_what_does_not_serve_is_said_at_once(model: str, version: int, state: str, told: str) -> None:
    async with world() as w:
        w.dispatcher.change_routes([ModelRoute(model="m", version=1, state=state, reason="no memory")], [])
        request = Request(version=version)
        request.model = model
        w.dispatcher.submit(request)
        assert told in str(request.error)


async def test_files_of_one_kind_are_asked_together() -> None:
    async with world() as w:
        process = Process(w)
        requests = [Request(), Request()]
        for request in requests:
            request.content = Body(b"picture", "image")
            w.dispatcher.submit(request)
        message, data = await process.next_batch()
        assert isinstance(message, BodyRequest)
        assert (message.kind, message.sizes, data) == ("image", [7, 7], b"picturepicture")


async def test_tables_of_many_rows_are_asked_by_what_a_table_takes() -> None:
    async with world() as w:
        process = Process(w)
        first, *others = requests = [Request() for _ in range(4)]
        for request in requests:
            request.content = Body(b"table")
        w.dispatcher.submit(first)
        message, _ = await process.next_batch()
        assert process.packets.send(encode(BatchResponse(message.id, [1000], 1.0, [])), [b"1\n" * 1000])
        await first.ended()
        for request in others:
            w.dispatcher.submit(request)
        message, _ = await process.next_batch()
        assert message.sizes == [5]  # one: it takes a second, though a row takes a millisecond


def test_nothing_waits_for_a_batch_to_fill() -> None:
    calls: list[Callable[..., object]] = []

    class Loop:
        def call_soon(self, call: Callable[..., object], *_: object) -> None:
            calls.append(call)

        def call_later(self, seconds: float, call: Callable[..., object]) -> None:
            assert seconds == predictions.SWEEP_S

        def time(self) -> float:
            return 0.0

    here, _there = pair()
    dispatcher = Dispatcher(Loop(), NodeLink(Packets(here), lambda: 0.0))  # type: ignore[arg-type]
    dispatcher.change_routes([ModelRoute(model="m", version=1, state="deployed")], [])
    for _ in range(3):
        dispatcher.submit(InferenceRequest("m", Body(b"x"), client=1, deadline=1.0))
    assert len(calls) == 1  # in this turn of the loop, for all of them


async def test_idle_processes_share_what_takes_long_and_what_cannot_be_in_time_does_not_run() -> None:
    async with world() as w:
        first, second = Process(w), Process(w)
        request = w.submit()
        await first.answer(took_s=0.002)
        await request.ended()
        requests = [w.submit() for _ in range(6)]
        await until(lambda: w.dispatcher.load("m").batches == 3)
        assert [await first.answer(), await second.answer()] == [3, 3]
        await requests[-1].ended()
    async with world() as w:
        process = Process(w)
        w.submit()
        await until(lambda: w.dispatcher.load("m").batches == 1)
        hurried, patient = w.submit(in_s=10), w.submit(content=b"time", in_s=100)
        await process.answer(took_s=50.0)
        assert (await process.next_batch())[1] == b"time"
        assert "in the queue" in str(hurried.error)
        assert not patient.finished


async def test_a_row_is_not_thought_to_take_as_long_as_the_table_before_it() -> None:
    async with world() as w:
        process, table = Process(w), Request()
        table.content = Body(b"table")
        w.dispatcher.submit(table)
        message, _ = await process.next_batch()
        row = w.submit(in_s=100)
        assert process.packets.send(encode(BatchResponse(message.id, [1000], 500.0, [])), [b"1\n" * 1000])
        await table.ended()
        assert row.error is None
        await process.answer()
        await row.ended()
        assert row.answer is not None


async def test_requests_that_come_one_by_one_pass_the_queue_by_and_the_node_hears_of_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(predictions, "SWEEP_S", 0.01)
    async with world() as w:
        process = Process(w)
        for _ in range(BYPASS_AFTER):
            request = w.submit()
            await process.answer()
            await request.ended()
        w.submit()
        assert w.dispatcher.load("m") == (BYPASS_AFTER + 1, 0)
        (demand,) = from_gateway((await next_of(w.node)).head).demands
        assert (demand.model, demand.version) == ("m", 1)


async def test_a_bundle_is_neither_split_nor_retried() -> None:
    class Bundle(Request):
        __slots__ = ()
        count = 40

    async with world() as w:
        bundle = Bundle(b"row1" * 40)
        w.dispatcher.submit(bundle)
        assert w.dispatcher.load("m").waiting == 40
        first, _ = Process(w), Process(w)
        assert (await first.next_batch())[0].rows == [40]
        first.die()
        await bundle.ended()
        assert (bundle.error is not None, bundle.failed_attempts) == (True, 1)
