# What a replay concludes from a process that it does not trust.
import asyncio
from unittest.mock import Mock

import pytest

from idunno.base.causes.cause import Cause, Why
from idunno.base.causes.stored_records import cause_of_setup
from idunno.base.errors import ModelFailed
from idunno.features.replay.core import CRASH, OTHER, SANDBOX, in_words
from idunno.features.replay.service import REPLAY_S, ROWS, Replayer, ReplayService
from idunno.ipc.control import Replayed
from idunno.ipc.replay_page import Record
from idunno.models.signature import ImagePreprocessing, Signature, TensorSpec
from idunno.scheduler.api.replay import Replay, decode
from idunno.worker.hosting.channels import ProcessChannels
from idunno.worker.hosting.replays import VersionRefused
from idunno.worker.processes.runner import ModelDied
from tests.support.fake_cluster import node_context

pytestmark = pytest.mark.virtual_time


def signature(*columns, **more):
    return Signature("python", (TensorSpec("x", "float32", (None, 2), 0, columns=columns),), (), **more)


AB, FINE = signature("a", "b"), Replayed({})


class Process:
    """It gives these responses. An exception ends it."""

    def __init__(self, responses):
        self.responses, self.alive = list(responses), True

    async def replay(self, record, *, timeout_s):
        response = self.responses.pop(0)
        if isinstance(response, Exception):
            self.alive = False
            raise response
        return response


def version(strict, must_answer=False, has_network=False):
    return Mock(
        strict=strict,
        must_answer=must_answer,
        configured=Mock(ports=()),
        access=Mock(ports=(443,) if has_network else ()),
    )


async def outcome(*responses, old=AB, new=AB, silent=(), empty=False, strict=False, **more):
    records = [Record(1, 10, b"rows")] * len(responses) + [Record(1, 0, b"")] * empty
    replayer = Replayer(version(strict, **more), 1, old, records, list(silent))
    if replayer.has_rows:
        await replayer.run(Process(responses), new)
    return decode(replayer.conclude(new))


async def test_a_version_with_a_network_is_replayed_only_through_its_declared_route():
    assert (await outcome(FINE, has_network=True)).rows == 0
    assert (await outcome(FINE, has_network=True, new=signature("a", "b", route="/predict"))).rows == 10
    with pytest.raises(VersionRefused, match="network"):
        await outcome(FINE, has_network=True, strict=True)


async def test_only_bounded_counts_and_known_error_types_are_kept():
    died = ModelDied("died; last lines: Ann's row", "signal 11", killed=False)
    found = await outcome(Replayed({"KeyError": -5, "Ann's row": 4}, 10**9, 7), died, FINE)
    assert found == Replay(1, rows=20, failed=14, errors=[CRASH, OTHER], labels_differ=6)


async def test_a_version_that_the_sandbox_lets_answer_nothing_is_always_refused():
    with pytest.raises(VersionRefused, match=f"fails 10 of 10 .*{SANDBOX}"):
        await outcome(Replayed({SANDBOX: 8, "KeyError": 2}))
    assert (await outcome(Replayed({SANDBOX: 9}))).failed == 9


ENCODER = signature("a", "b", probes=((1.0, 0.0), (0.0, 1.0)))


@pytest.mark.parametrize(
    ("responses", "more"),
    [
        ([Replayed({"KeyError": 10})], {}),
        ([FINE, Replayed({"KeyError": 1})], {}),
        ([ModelFailed("killed, since it hangs")], {}),
        ([FINE], {"new": signature("b", "a")}),
        ([], {"old": ENCODER, "new": signature("a", "b", probes=((0.5, 0.9), (0.9, 0.5)))}),
        ([], {"old": ENCODER}),
    ],
)
async def test_a_version_that_breaks_callers_needs_consent(responses, more):
    with pytest.raises(VersionRefused) as refused:
        await outcome(*responses, must_answer=True, **more)
    assert refused.value.cause.kind == Why.UNANSWERED_REPLAY
    assert cause_of_setup(f"n1: {refused.value}") == refused.value.cause
    assert not (await outcome(*responses, **more)).passed


async def test_other_outputs_and_changes_that_no_caller_notices_need_no_consent():
    assert (await outcome(Replayed({}, 10), must_answer=True)).labels_differ == 10
    assert (await outcome(new=signature("b", "a"), must_answer=True)).rows == 0
    assert not (await outcome(old=ENCODER, has_network=True, must_answer=True)).vectors
    slow = signature("a", "b", stepwise=True)
    assert (await outcome(ModelFailed("killed"), old=slow, new=slow, must_answer=True)).incomplete
    quantized = signature("a", "b", probes=((1.0, 0.05), (0.05, 1.0)))
    assert (await outcome(old=ENCODER, new=quantized, must_answer=True)).passed


@pytest.mark.parametrize(
    ("responses", "more", "said"),
    [
        ([FINE, Replayed({"KeyError": 1})], {}, "fails 1 of 20 recent rows that version 1 answered (KeyError)"),
        ([FINE], {"new": signature("b", "a")}, "its inputs differ: the columns a, b now come in the order b, a"),
        ([FINE, ModelFailed("killed; last lines: Ann")], {}, "the other rows were not tried: a call gave no result"),
        ([FINE], {"old": signature("a", "b", picture=ImagePreprocessing())}, "recorded after their preprocessing"),
        ([], {"silent": ["n2"]}, "not tried on real rows: n2 did not send the rows of version 1"),
        ([], {"empty": True}, "too large"),
        ([], {"old": signature("a", "b", streams=True)}, "streams are not recorded"),
    ],
)
async def test_what_a_deploy_warns_of_a_strict_one_refuses(responses, more, said):
    found = await outcome(*responses, **more)
    assert said in in_words(found)
    assert not found.passed
    with pytest.raises(VersionRefused, match="--strict refuses") as refused:
        await outcome(*responses, **more, strict=True)
    assert cause_of_setup(str(refused.value)) == refused.value.cause == Cause(Why.STRICT_REPLAY)


async def test_other_outputs_and_an_empty_sample_pass_a_strict_deploy():
    found = await outcome(Replayed({}, 6), silent=["n2"], strict=True)
    assert in_words(found) == "answers 10 of 10 recent rows; 6 labels differ"
    assert in_words(await outcome(strict=True)) == "was not tried on real rows: version 1 has no recent ones"


async def test_a_slow_version_gets_fewer_rows():
    class Slow(Process):
        async def replay(self, record, *, timeout_s):
            await asyncio.sleep(REPLAY_S * 0.6)
            return FINE

    replayer = Replayer(version(strict=True), 1, AB, [Record(1, 10, b"rows")] * 20, [])
    await replayer.run(Slow([]), AB)
    assert decode(replayer.conclude(AB)).rows == 20


async def test_the_records_of_ended_processes_are_merged_and_none_is_dropped_for_an_idle_one(monkeypatch):
    monkeypatch.setattr("idunno.features.replay.service.KEPT_BYTES_MAX", 2 * ROWS)
    channels, now_s = ProcessChannels(), asyncio.get_running_loop().time()
    ReplayService(
        node_context(cluster=Mock(), channels=channels, files=Mock(), peers=Mock(), server=Mock(), members=list)
    )

    def process(model):
        channel = Mock(model=model, version=1, links=(), activity=Mock(has_mismatch=False, last_begun=0))
        channel.replay.records.return_value = [Record(now_s, 1, b"x")] * ROWS
        channels.opened(channel, None)
        return channel

    for model in "aaab":
        channel = process(model)
        assert channels.may_end((model, 1))
        channels.ended(channel)
    process("c")
    assert not channels.may_end(("c", 1))
    process("a").activity.has_mismatch = True
    assert not channels.may_end(("a", 1))
