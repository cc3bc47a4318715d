"""Conversations return to their process and their version."""

from __future__ import annotations

import json
import random
from collections import Counter
from types import SimpleNamespace

import msgspec
import pytest

from idunno.gateway.applications.core.plans import LEAD_MAX, variant_for
from idunno.gateway.control.messages import Predicted
from idunno.gateway.inference.core.affinity import ASKED_MAX, REPORT_S, ProcessSlots, Search
from idunno.gateway.inference.core.calls import Calls
from idunno.gateway.inference.core.request import Body, ModelRoute
from idunno.ipc.calls import Opening, encode
from idunno.ipc.inference import BatchResponse, CallLoad, Cost, Hurry, Offer, decode_for_web_app
from idunno.ipc.prompts import BODY_BYTES_MAX, BRACKETS_MAX, TURNS_MAX, Prefixes, prefixes_of, turns_behind
from idunno.models import options
from idunno.models.openai import CHAT, SlotReport
from idunno.models.signature import Signature
from tests.support.gguf import conversation
from tests.unit.gateway.fake_replicas import Process, Request, hang, next_of, world

pytestmark = pytest.mark.real_time

SLOTS = 4


def turn(topic, number):
    return prefixes_of({"messages": conversation(topic, number)})


def test_a_conversation_is_recognised_in_every_form():
    messages = conversation("a", 3)
    parts = [message | {"content": [{"type": "text", "text": message["content"]}]} for message in messages]
    assert prefixes_of(json.dumps({"messages": parts}, indent=1).encode()) == turn("a", 3)
    assert turn("a", 1).key == turn("a", 200).key != turn("b", 1).key
    edited = prefixes_of({"messages": [*messages[:-1], {"role": "user", "content": "No."}]})
    asked = turn("a", 3), turn("a", 4), edited, turn("b", 3)
    assert [turns_behind(prefixes.turns, turn("a", 3).kept) for prefixes in asked] == [0, 1, 1, TURNS_MAX]
    assert turns_behind(prefixes_of({"prompt": ["x" * 700]}).turns, prefixes_of({"prompt": "x" * 600}).kept) == 1


def test_a_body_that_is_invalid_or_costly_is_not_hashed():
    costly = {"prompt": "x" * BODY_BYTES_MAX}, {"prompt": [[]] * BRACKETS_MAX}
    for body in (b"", b'{"messages": [1]}', b'{"prompt": "\xff"}', b"{}", *map(msgspec.json.encode, costly)):
        assert prefixes_of(body) == Prefixes()


class Workers:
    """Each has one process. The offers of simultaneous requests arrive in random order."""

    def __init__(self, count, seed=0):
        self.slots = {f"n{number}": ProcessSlots() for number in range(count)}
        self.cached = {node: [] for node in self.slots}
        self.rng, self.now = random.Random(seed), 0.0

    def serve(self, *requests):
        searches = {at: Search(prefixes, self.slots) for at, prefixes in enumerate(requests)}
        pending, placed = {node: [] for node in self.slots}, [""] * len(requests)
        while searches:
            self.now += 0.001
            at = self.rng.choice(list(searches))
            node, offer = searches[at].next_offer()
            cost = self.slots[node].cost(offer, pending[node], SLOTS, self.now)
            if self.slots[node].take(offer, cost, self.now):
                pending[node].append(offer)
                placed[at] = node
                del searches[at]
            else:
                searches[at].on_declined(node, cost)
        for node, prefixes in zip(placed, requests, strict=True):
            others = [kept for kept in self.cached[node] if turns_behind(prefixes.turns, kept) == TURNS_MAX]
            self.cached[node] = [*others, prefixes.kept][-SLOTS:]
            self.slots[node].on_report(SlotReport(self.cached[node]), self.now)
        self.now += 1
        return placed

    def serve_in_turn(self, *requests):
        return [self.serve(prefixes)[0] for prefixes in requests]


@pytest.mark.parametrize("serve", [Workers.serve, Workers.serve_in_turn])
@pytest.mark.slow
def test_eight_conversations_share_four_workers_evenly_and_stay(serve):
    workers = Workers(4)
    for seed in range(200):
        first, *later = (serve(workers, *(turn((seed, at), number) for at in range(8))) for number in (1, 2, 3))
        assert list(Counter(first).values()) == [2] * 4
        assert later == [first, first]


def test_only_the_conversations_of_a_lost_worker_move_and_they_stay_when_it_returns():
    workers = Workers(4)
    first = workers.serve_in_turn(*(turn(topic, 1) for topic in range(8)))
    lost = workers.slots.pop("n0")
    second = workers.serve_in_turn(*(turn(topic, 2) for topic in range(8)))
    assert {old for old, new in zip(first, second, strict=True) if old != new} == {"n0"}
    workers.slots["n0"] = lost
    assert workers.serve_in_turn(*(turn(topic, 3) for topic in range(8))) == second


@pytest.mark.parametrize(("count", "each"), [(4, 1), (4, 50), (ASKED_MAX + 2, SLOTS)])
def test_equal_requests_spread(count, each):
    workers = Workers(count)
    workers.serve(turn("same", 3))
    loads = Counter(workers.serve(*[turn("same", 3)] * count * each))
    assert len(loads) == count
    assert max(loads.values()) <= 1.25 * each


def test_a_full_process_does_not_attract_its_conversation_until_the_report_is_old():
    slots, offer = ProcessSlots(), Offer(turn("a", 2).turns, None)
    slots.on_report(SlotReport([turn("a", 1).kept], SLOTS), 0)
    assert [slots.cost(offer, [], SLOTS, now).turns_behind for now in (0, REPORT_S)] == [TURNS_MAX, 0]


def test_a_canary_keeps_its_conversations_and_its_share():
    def versions(topics):
        variants = [SimpleNamespace(version=0, weight=75), SimpleNamespace(version=2, weight=25)]
        states = [SimpleNamespace(variant=variant, credit=0) for variant in variants]
        return [variant_for(turn(topic, 1).key, states).variant.version for topic in topics]

    assert versions(range(40)) == versions(reversed(range(40)))[::-1]
    for topic in range(8):
        assert abs(versions([topic] * 200).count(2) - 50) <= LEAD_MAX + 1


GGUF = Signature(kind="gguf", inputs=[], outputs=[], concurrency=SLOTS)
ENGINE = Signature(kind="web", inputs=[], outputs=[], concurrency=SLOTS, port=8000, endpoints=(CHAT,))


def chat(w, topic, number, holders=(), signature=GGUF):
    route = ModelRoute(model="m", version=1, state="deployed", signature=signature, holders=holders)
    w.dispatcher.change_routes([route], [])
    request, body = Request(), msgspec.json.encode({"messages": conversation(topic, number)})
    request.content = Body(encode(Opening(body)), "", options.encode(options.Options(api=CHAT)))
    Calls(w.dispatcher, w.dispatcher.clock, lambda *_: None, 0).add(request, CHAT).start()
    return request


@pytest.mark.parametrize("signature", [GGUF, ENGINE], ids=["gguf", "engine"])
async def test_a_conversation_returns_to_its_process_on_a_node_with_several(signature):
    async with world() as w:
        processes = {topic: Process(w) for topic in "ab"}
        for topic, number in ("a", 1), ("b", 1), ("b", 2), ("b", 3), ("a", 2):
            request = chat(w, topic, number, signature=signature)
            batch, _ = await processes[topic].next_batch()
            slots = SlotReport([turn(topic, number).kept])
            response = BatchResponse(batch.id, [1], 0.0, streamed=True, calls=CallLoad([], 0, 0), slots=slots)
            processes[topic].packets.send(encode(response), [b'[{"call": 1, "ending": {}}]\n'])
            await request.ended()


@pytest.mark.parametrize("topic", ["b", "x" * BODY_BYTES_MAX], ids=["offered", "queued"])
async def test_a_new_call_ends_the_wait_of_an_engines_poll(topic):
    async with world() as w:
        process = Process(w)
        chat(w, "a", 1, signature=ENGINE)
        await process.next_batch()
        chat(w, topic, 1, signature=ENGINE)
        assert decode_for_web_app((await next_of(process.packets)).head) == Hurry()


async def test_an_offer_that_waits_for_a_stuck_process_moves_on(monkeypatch):
    async with world() as w:
        stuck = Process(w)
        chat(w, "a", 1)
        chat(w, "b", 1)
        await stuck.next_batch()
        other = Process(w)
        hang(w, monkeypatch)
        assert b"b? b?" in (await other.next_batch())[1]


async def test_relayed_offers_pass_a_silent_node_and_return_to_the_cheapest(monkeypatch):
    async with world() as w:
        monkeypatch.setattr(w.dispatcher.outbound, "discover", lambda *_: None)
        clock, asked = w.dispatcher.clock, []
        chat(w, "a", 1, ("n1", "n2", "n3"))
        silent, _ = await w.asked()
        w.dispatcher.clock = lambda: clock() + 2
        for load in (0.25, 0.5):
            predict, _ = await w.asked()
            asked.append(predict.to)
            w.tell(Predicted(predict.id, again=True, cost=Cost(TURNS_MAX, load)))
        assert {silent.to, *asked} == {"n1", "n2", "n3"}
        assert (await w.asked())[0].to == asked[0]
