# The pump between fake brokers and a fake model, on a clock of its own.
from __future__ import annotations

import random
from concurrent.futures import Future

import msgspec
import pytest

from idunno.base.errors import NotFound, TooLarge, Unavailable
from idunno.features.streams.api import BATCH_BYTES, BATCH_MESSAGES_MAX, Outcome, Progress, StreamSpec
from idunno.features.streams.core.brokers import Message
from idunno.features.streams.main.pump import Pump

SPEC = StreamSpec(name="s", model="m", source="", target="", dead_letters="", group="g", max_failures=5)


class Died(Exception):
    pass


def upper(value):
    if value.startswith(b"bad"):
        return Outcome(b"not a row", "invalid-argument")
    return Outcome(b"it raised", "model-failed") if value.startswith(b"fail") else Outcome(value.upper())


class Topic:
    def __init__(self, world):
        self.world, self.messages, self.sent, self.bytes_max = world, [], [], 10**9

    def send(self, messages):
        self.sent = list(messages)

    def flush(self):
        self.world.fault("flush")
        refused = {at: "too large" for at, one in enumerate(self.sent) if len(one.value or b"") > self.bytes_max}
        self.messages += [one for at, one in enumerate(self.sent) if at not in refused]
        return refused

    def values(self):
        return [one.value for one in self.messages]


class World:
    """The host, the source and the model."""

    def __init__(self, values, spec=SPEC):
        self.source = [Message(value, b"k%d" % at, (), 0, str(at)) for at, value in enumerate(values)]
        self.spec, self.target, self.dead = spec, Topic(self), Topic(self)
        self.time, self.committed, self.row_s, self.batches = 0.0, 0, 0.0, []
        self.model, self.fault = upper, lambda step: None
        self.start()

    def start(self):
        self.position, self.progress = self.committed, Progress()
        self.pump = Pump(self.spec, "in", self, self, self.target, self.dead)

    def run(self, steps=200):
        for _ in range(steps):
            self.pump.step()
        return self

    def now(self):
        return self.time

    def pause(self, seconds):
        self.time += seconds

    def check_lease(self):
        self.fault("lease")

    def predict(self, inputs):
        future = Future()
        self.batches.append(inputs)
        self.time += self.row_s * len(inputs)
        try:
            self.fault("predict")
            future.set_result([self.model(one.content) for one in inputs])
        except (Unavailable, NotFound, TooLarge) as error:
            future.set_exception(error)
        return future

    def poll(self, limit, wait_s):
        self.fault("poll")
        found = self.source[self.position : self.position + limit]
        self.position += len(found)
        self.time += 0 if found else wait_s
        return found

    def commit(self, messages):
        self.fault("commit")
        assert messages[0] is self.source[self.committed]
        self.committed += len(messages)

    def keep_alive(self): ...

    def lag(self):
        self.fault("lag")
        return len(self.source) - self.committed


def test_keys_headers_partitions_and_tombstones_are_kept():
    world = World([])
    headers = [("trace", b"7"), ("Content-Type", b"image/png"), ("idunno-error", b"an earlier one")]
    world.source = [Message(b"a", b"k", headers, 3, "8", partition_count=6), Message(None, b"k", (), 3, "9")]
    first, tombstone = world.run().target.messages
    assert world.batches[0][0].content_type == b"image/png"
    assert (first.value, first.key, first.partition, first.partition_count) == (b"A", b"k", 3, 6)
    assert first.headers == [("trace", b"7"), ("Content-Type", b"application/json"), ("idunno-source", b"in/3/8")]
    assert (tombstone.value, tombstone.key) == (None, b"k")


def test_a_bad_message_becomes_a_dead_letter_with_its_reason():
    world = World([b"a", b"bad", b"fail", b"b"]).run()
    assert world.target.values() == [b"A", b"B"]
    assert world.dead.values() == [b"bad", b"fail"]
    assert dict(world.dead.messages[0].headers) == {
        "idunno-source": b"in/0/1",
        "idunno-error": b"not a row",
        "idunno-error-code": b"invalid-argument",
    }
    assert world.progress == Progress(succeeded=2, failed=2, lag=0)


def test_a_message_that_its_consumer_cannot_read_is_not_predicted():
    world = World([])
    world.source = [Message(b"", fault="ambiguous")]
    assert (dict(world.run().dead.messages[0].headers)["idunno-error"], world.batches) == (b"ambiguous", [])


def test_what_the_broker_refuses_leaves_a_dead_letter_and_does_not_block():
    world = World([b"long", b"very long", b"a"])
    world.target.bytes_max, world.dead.bytes_max = 3, 4
    assert world.run().target.values() == [b"A"]
    letters = {dict(one.headers)["idunno-source"]: one.value for one in world.dead.messages}
    assert letters == {b"in/0/0": b"long", b"in/0/1": b""}


def test_only_the_message_that_is_too_large_for_a_request_becomes_a_dead_letter():
    world = World([b"a"] * 30 + [b"huge"] + [b"b"] * 30)

    def model(value):
        if value == b"huge":
            raise TooLarge("a request has at most 64 MiB")
        return upper(value)

    world.model = model
    assert world.run().dead.values() == [b"huge"]
    assert len(world.target.messages) == 60


def test_a_missing_model_makes_the_stream_wait_and_say_why():
    world = World([b"a", b"b"])

    def missing(value):
        raise NotFound("there is no model m")

    world.model = missing
    assert world.run().progress == Progress(lag=2, problem="there is no model m", is_of_model=True)
    world.model = upper
    assert world.run().progress == Progress(succeeded=2, lag=0)


@pytest.mark.parametrize(("max_failures", "letters"), [(5, 5), (0, 50)])
def test_a_broken_model_does_not_turn_the_topic_into_dead_letters(max_failures, letters):
    world = World([b"a"] * 50, msgspec.structs.replace(SPEC, max_failures=max_failures))
    world.model = lambda value: upper(b"fail")
    assert bool(world.run().progress.problem) == bool(max_failures)
    world.model = upper
    assert (len(world.run().dead.messages), len(world.target.messages)) == (letters, 50 - letters)


def test_rejected_messages_and_scattered_failures_do_not_stop_a_stream():
    assert World([b"bad"] * 50 + [b"fail", b"fail", b"a"] * 20).run().committed == 110


@pytest.mark.parametrize(("value", "cause"), [(b"\0\0\0\0\7{}", "Schema Registry"), (b"private", "idunno-error")])
def test_a_topic_that_becomes_dead_letters_is_reported_until_a_message_succeeds(value, cause):
    world = World([b"a", *[value, None] * 40])
    world.model = lambda value: Outcome(b"A") if value == b"a" else Outcome(value, "invalid-argument")
    progress = world.run().progress
    assert (world.committed, progress.problem) == (81, "")
    assert "last 40 messages" in progress.draining
    assert cause in progress.draining
    assert "private" not in progress.draining
    world.source += [Message(b"a"), Message(value)]
    assert world.run().progress.draining == ""


def test_batches_are_bounded_by_time_count_and_size():
    slow = World([b"a"] * 500)
    slow.row_s = 0.1
    assert 10 < max(map(len, slow.run().batches)) <= 31
    assert max(map(len, World([b"a"] * 9_000).run().batches)) == BATCH_MESSAGES_MAX
    assert max(map(len, World([b"bad" + bytes(BATCH_BYTES // 4)] * 40).run().batches)) == 4


def test_an_unreachable_source_is_reported_although_polls_are_only_empty():
    def fault(step):
        if step == "lag":
            raise Unavailable("connection refused")

    world = World([])
    world.fault = fault
    assert world.run(3).progress == Progress(problem="connection refused", is_local=True)


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.sampled
def test_under_faults_nothing_is_lost_or_reordered_and_only_a_death_repeats_messages(seed):
    rng, deaths = random.Random(seed), []
    values = [rng.choice([b"bad%d", b"a%d", b"a%d", b"a%d"]) % at for at in range(400)]
    world = World(values)

    def fault(step):
        if seed % 2 and rng.random() < 0.01:
            deaths.append(world.position - world.committed)
            raise Died
        if step != "lease" and rng.random() < 0.2:
            raise Unavailable(step)

    world.fault = fault
    world.model = lambda value: Outcome(b"busy", "exhausted") if rng.random() < 0.05 else upper(value)
    while world.committed < len(values):
        try:
            world.pump.step()
        except Died:
            world.start()
    outputs, letters = world.target.values(), world.dead.values()
    assert list(dict.fromkeys(outputs)) == [value.upper() for value in values if value.startswith(b"a")]
    assert list(dict.fromkeys(letters)) == [value for value in values if value.startswith(b"bad")]
    assert len(outputs) + len(letters) - len(values) <= sum(deaths)


@pytest.mark.parametrize("step", ["predict", "lag"])
def test_it_says_whether_it_waits_for_its_model(step):
    def fault(at):
        if at == step:
            raise Unavailable("not now")

    world = World([b"a"])
    world.fault = fault
    progress = world.run(5).progress
    assert (progress.problem, progress.is_of_model, progress.is_local) == ("not now", step == "predict", step == "lag")
