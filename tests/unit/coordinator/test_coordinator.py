"""Proposing and reading from any node: forwarding, following the leader, retrying what may be
retried, and giving up."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from idunno.base.errors import (
    Conflict,
    ConnectionLost,
    DeadlineExceeded,
    DecodeError,
    Exhausted,
    IdunnoError,
    Incompatible,
    InvalidArgument,
    NoQuorum,
    NotFound,
    NotReady,
    PermissionDenied,
    Unavailable,
    Unconfirmed,
)
from idunno.base.ids import NodeId
from idunno.coordinator import read_rounds
from idunno.coordinator.applier import Applier
from idunno.coordinator.coordinator import is_idempotent
from idunno.coordinator.messages import PROPOSE, Propose
from idunno.coordinator.service import CoordinatorService
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.effects import Effect
from idunno.coordinator.state_machine.schema.names import output_name
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.coordinator.state_machine.schema.results import PutDone, PutOpen, convert
from idunno.coordinator.state_machine.state.block_checks import small_block
from idunno.wire.calls import Empty, Peer
from idunno.wire.certificates import make_ca
from tests.support.state_machine import ALICE, BOB, N1, N2, N3, READER, SYSTEM, World, block
from tests.unit.coordinator.fakes import FakeCluster, until

CA_PEM, CA_KEY_PEM = make_ca()


def cluster(leader: Any = N1) -> FakeCluster:
    made = FakeCluster()
    made.begin([N1, N2, N3])
    for node in made.nodes.values():
        CoordinatorService(node.coordinator, node, ca_pem=CA_PEM, ca_key_pem=lambda: CA_KEY_PEM)
    made.lead(leader)
    return made


def small(put: str = "p1", name: str = "a") -> c.PutSmall:
    return c.PutSmall(put, name, small_block(b"x").block, b"x")


async def test_a_command_reaches_the_leader_from_any_node_and_its_result_comes_back_typed() -> None:
    world = cluster()
    for i, node in enumerate((N1, N2, N3)):
        result, copies = await world.nodes[node].coordinator.propose(small(f"p{i}"), actor=ALICE, timeout_s=5)
        assert (result, copies) == (PutDone("a", i + 1, 1, 1_000), 3)
    assert world.calls == [(N2, N1, "coordinator.propose"), (N3, N1, "coordinator.propose")]


async def test_what_would_make_the_machine_large_for_ever_is_not_proposed_whatever_the_machine_version() -> None:
    world = cluster()
    coordinator = world.nodes[N2].coordinator
    await coordinator.propose(small(), actor=ALICE, timeout_s=5)
    entries = len(world.log)
    with pytest.raises(InvalidArgument, match="is not a valid request id: use 1 to 128"):
        await coordinator.propose(c.DeleteFile("a"), actor=ALICE, request="r" * 450_000, timeout_s=5)
    deploy = c.Deploy("m", "onnx", (ModelFile("p" * 513, "a", 1, 1, ()),), 0, 0, 1_000, 0, 0, ())
    with pytest.raises(InvalidArgument, match="1 to 512 bytes, this one has 513"):
        await coordinator.propose(deploy, actor=ALICE, request="r", timeout_s=5)
    assert len(world.log) == entries


async def test_nested_records_survive_the_way_back() -> None:
    world = cluster()
    node = world.nodes[N2].coordinator
    await node.propose(small(), actor=ALICE, timeout_s=5)
    result, _ = await node.propose(c.BeginPut("p1", "a"), actor=ALICE, timeout_s=5)
    assert isinstance(result, PutOpen)
    assert result.committed == world.nodes[N1].driver.machine.namespace.latest("a")


async def test_a_refusal_arrives_as_the_class_that_was_raised_and_enters_no_log() -> None:
    world = cluster()
    node = world.nodes[N3].coordinator
    await node.propose(small(), actor=ALICE, timeout_s=5)
    logged = len(world.log)
    with pytest.raises(PermissionDenied, match="a belongs to alice"):
        await node.propose(small("p2"), actor=BOB, timeout_s=5)
    with pytest.raises(PermissionDenied, match="takes the role user"):
        await node.propose(small("p2"), actor=READER, timeout_s=5)
    with pytest.raises(InvalidArgument):
        await node.propose(small("p2", "a\u200bb"), actor=ALICE, timeout_s=5)
    assert len(world.log) == logged
    with pytest.raises(Conflict, match="not open"):
        await node.propose(c.CommitPut("p9", "a", 10, (block("x"),)), actor=ALICE, timeout_s=5)


async def test_a_leader_that_is_behind_refuses_only_by_what_is_true() -> None:
    world = cluster()
    await world.nodes[N1].coordinator.propose(small(), actor=ALICE, timeout_s=5)
    world.catch_up(N2)
    await world.nodes[N1].coordinator.propose(c.DeleteFile("a"), actor=ALICE, request="d", timeout_s=5)
    world.lead(N2)  # its machine still shows alice's file
    result, _ = await world.nodes[N2].coordinator.propose(small("p2"), actor=BOB, timeout_s=5)
    assert result.version == 2


async def test_a_proposer_waits_for_a_leader_to_be_known() -> None:
    world = cluster(leader=None)
    node = world.nodes[N2].coordinator
    asked = asyncio.create_task(node.propose(small(), actor=ALICE, timeout_s=5))
    await until(lambda: bool(node._leader_changed._waiters))
    assert not asked.done()
    world.lead(N3)
    assert (await asked)[0].version == 1


async def test_a_proposer_follows_from_a_deposed_leader_to_the_new_one() -> None:
    world = cluster()
    world.lead(N3, known_to=[N1, N3])  # N2 still believes in N1, which answers NotLeader
    asked = asyncio.create_task(world.nodes[N2].coordinator.propose(small(), actor=ALICE, timeout_s=5))
    await until(lambda: bool(world.calls))
    world.lead(N3, known_to=[N2])
    assert (await asked)[0].version == 1
    assert [to for _, to, _ in world.calls] == [N1, N3]


async def test_a_frozen_leader_is_left_as_soon_as_another_is_known() -> None:
    world = cluster()
    world.frozen.add(N1)
    asked = asyncio.create_task(world.nodes[N2].coordinator.propose(small(), actor=ALICE, timeout_s=60))
    await until(lambda: bool(world.calls))
    world.lead(N3)
    assert (await asked)[0].version == 1


async def test_what_may_have_happened_is_sent_again_and_happens_once() -> None:
    world = cluster()
    world.trouble = [ConnectionLost("cut"), Unconfirmed("leadership lost"), Unavailable("away")]
    result, _ = await world.nodes[N2].coordinator.propose(small(), actor=ALICE, timeout_s=10)
    assert result.version == 1
    assert world.nodes[N1].driver.machine.namespace.latest("a").version == 1


async def test_without_a_request_id_an_uncertain_delete_is_not_sent_again() -> None:
    world = cluster()
    node = world.nodes[N2].coordinator
    await node.propose(small(), actor=ALICE, timeout_s=5)
    world.trouble = [ConnectionLost("cut")]
    with pytest.raises(ConnectionLost):
        await node.propose(c.DeleteFile("a"), actor=ALICE, timeout_s=5)
    await node.propose(small("p2"), actor=ALICE, timeout_s=5)
    world.trouble = [ConnectionLost("cut")]
    result, _ = await node.propose(c.DeleteFile("a"), actor=ALICE, request="d1", timeout_s=5)
    assert result.versions == 1


async def test_giving_up_says_why_and_whether_it_may_have_happened() -> None:
    world = cluster(leader=None)
    node = world.nodes[N2].coordinator
    with pytest.raises(NoQuorum, match="no leader is known"):
        await node.propose(small(), actor=ALICE, timeout_s=0.02)
    world.lead(N1)
    world.down.add(N1)
    with pytest.raises(NoQuorum, match=r"n1 cannot be reached; see `idunno status`; .* `idunno recover`"):
        await node.propose(small(), actor=ALICE, timeout_s=0.02)
    world.down.clear()
    world.trouble = [ConnectionLost("cut in the middle")] * 100
    with pytest.raises(DeadlineExceeded, match="cut in the middle"):
        await node.propose(small(), actor=ALICE, timeout_s=0.02)


@pytest.mark.parametrize(
    "second",
    [
        Exhausted("queue is full"),
        NotReady("starting"),
        Incompatible("old"),
        Conflict("another version"),  # the first may be held up by the network, and find that version gone
        NotFound("no file"),
    ],
)
async def test_a_refusal_of_the_second_try_says_nothing_of_the_first(second: IdunnoError) -> None:
    world = cluster()
    world.trouble = [ConnectionLost("cut"), second]
    with pytest.raises(DeadlineExceeded, match=f"was lost, .*: {second}"):
        await world.nodes[N2].coordinator.propose(small(), actor=ALICE, timeout_s=5)
    assert world.nodes[N1].driver.machine.namespace.latest("a").version == 1  # it did happen


async def test_what_makes_no_sense_was_refused_the_first_time_as_well() -> None:
    world = cluster()
    world.trouble = [ConnectionLost("cut"), InvalidArgument("no such thing")]
    with pytest.raises(InvalidArgument, match="no such thing"):
        await world.nodes[N2].coordinator.propose(small(), actor=ALICE, timeout_s=5)


async def test_a_full_leader_is_not_pressed() -> None:
    world = cluster()
    world.trouble = [Exhausted("queue is full")]
    with pytest.raises(Exhausted):
        await world.nodes[N2].coordinator.propose(small(), actor=ALICE, timeout_s=5)


def test_only_what_leaves_no_trace_of_its_own_needs_a_request_id() -> None:
    for command in (c.DeleteFile("a"), c.Undeploy("m"), c.ForgetJob("j"), c.RevokeUser("u")):
        assert (is_idempotent(command, ""), is_idempotent(command, "r")) == (False, True)
    for named in (small(), c.BeginPut("p", "a"), c.CancelJob("j"), c.PlanJob("j", 1, 1)):
        assert is_idempotent(named, "")


async def test_commands_come_from_nodes_only() -> None:
    world = cluster()
    command = Propose(c.encode_command(small()))
    for peer in (Peer(ALICE), Peer(ALICE, local=True)):
        with pytest.raises(PermissionDenied, match="only nodes"):
            await world.nodes[N1].ask(PROPOSE, command, ALICE, peer)
    with pytest.raises(DecodeError):
        await world.nodes[N1].ask(PROPOSE, Propose(b"junk"), SYSTEM, Peer(SYSTEM, node=N2))


async def test_a_read_sees_what_was_acknowledged_before_it() -> None:
    world = cluster()
    await world.nodes[N1].coordinator.propose(small(), actor=ALICE, timeout_s=5)
    assert world.nodes[N2].driver.machine.namespace.find("a") is None
    machine = await world.nodes[N2].coordinator.read(5)
    assert machine.namespace.latest("a").version == 1


@pytest.mark.parametrize(("reader", "rounds"), [(N1, 3), (N2, 2)])  # at the leader the very first asks for itself
async def test_reads_that_come_during_a_round_share_the_next_one(reader: NodeId, rounds: int) -> None:
    world = cluster()
    node, leader = world.nodes[reader], world.nodes[N1].driver
    first = [asyncio.create_task(node.coordinator.read(5)) for _ in range(50)]
    await until(lambda: leader.rounds == rounds - 1)
    later = [asyncio.create_task(node.coordinator.read(5)) for _ in range(50)]
    await asyncio.gather(*first, *later)
    assert leader.rounds == rounds
    await node.coordinator.read(5)
    assert leader.rounds == rounds + 1


async def test_a_read_is_asked_again_after_trouble_and_gives_up_with_the_reason() -> None:
    world = cluster()
    world.trouble = [NoQuorum("1 of 3 voters answer")]
    await world.nodes[N2].coordinator.read(5)
    world.lead(None)
    with pytest.raises(NoQuorum, match=r"no consistent read .* within") as early:
        await world.nodes[N2].coordinator.read(0.02)
    assert "recover" not in str(early.value)  # so short a wait shows nothing about the voters
    with pytest.raises(NoQuorum, match=r"no consistent read .*: no leader is known: .* `idunno recover`") as later:
        await world.nodes[N2].coordinator.read(4)  # more than one round: what the last one said
    assert str(later.value).count("idunno recover") == 1
    await world.nodes[N2].coordinator.close()


async def test_reads_are_bounded_and_end_when_the_node_stops(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_rounds, "READERS_MAX", 2)
    world = cluster(leader=None)
    node = world.nodes[N2].coordinator
    waiting = asyncio.create_task(node.read(60))
    await until(lambda: node._rounds._round is not None)
    others = [asyncio.create_task(node.read(60)) for _ in range(3)]
    await until(lambda: len(node._rounds._waiting) == 2 and any(other.done() for other in others))
    await node.close()
    ended = await asyncio.gather(waiting, *others, return_exceptions=True)
    assert sorted(type(error).__name__ for error in ended) == ["Exhausted", *["Unavailable"] * 3]


async def test_a_bug_in_a_round_is_told_to_those_who_wait() -> None:
    async def broken(timeout_s: float) -> Any:
        raise AssertionError("a bug")

    rounds = read_rounds.ReadRounds(broken)
    with pytest.raises(Exception, match="a read round failed"):
        await rounds.join(5)


def test_results_convert_or_say_they_do_not() -> None:
    assert convert(c.PutSmall, {"name": "a", "version": 1, "size": 2, "created_ms": 3}) == PutDone("a", 1, 2, 3)
    with pytest.raises(DecodeError, match="PutSmall"):
        convert(c.PutSmall, {"name": 1})


def test_followers_hear_every_effect_in_order_and_a_bad_one_stops_nobody(caplog: pytest.LogCaptureFixture) -> None:
    world, heard = World(), list[tuple[int, Effect]]()
    applier = Applier(ClusterStateMachine())

    def bad(index: int, effect: Effect) -> None:
        raise ValueError("a bug")

    applier.subscribe(bad)
    applier.subscribe(lambda index, effect: heard.append((index, effect)))
    world.put("a")
    world.put(output_name("job1", 0), actor=SYSTEM)
    for index, payload in enumerate(world.log, 1):
        applier(index, payload)  # type: ignore[arg-type]
    assert [index for index, _ in heard] == [1, 3, 5]
    assert applier.machine.digest() == world.machine.digest()
    assert caplog.messages == ["follower failed"] * 3


async def test_a_call_ends_once_however_often_the_leader_changes() -> None:
    world = cluster(N2)
    node, begun, ended = world.nodes[N1].coordinator, asyncio.Event(), list[str]()

    async def call() -> Empty:
        begun.set()
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            ended.append("cancelled")  # so that the other side hears of it
        return Empty()

    asker = asyncio.create_task(node._while_led_by(N2, call()))
    await begun.wait()
    world.lead(None)  # perhaps N2 is elected again
    world.lead(N2)
    for told in node.driver.on_leader:
        told(N3, node.driver.term)  # late: N3 led in between
    await asyncio.sleep(0)
    assert not asker.cancelling()
    for leader in (N3, N1, N3):
        world.lead(leader)
    with pytest.raises(ConnectionLost, match="lost the leadership"):
        await asker
    assert (ended, asker.cancelling(), node._leader_calls) == (["cancelled"], 0, {})


async def test_a_leader_that_lives_on_its_reserve_begins_nothing_and_still_deletes() -> None:
    made = cluster()
    ask = made.nodes[N2].coordinator
    await ask.propose(small(), actor=ALICE, timeout_s=1)
    made.nodes[N1].driver.short_of_space = True
    for command in (small("p2", "b"), c.BeginPut("p3", "c")):
        with pytest.raises(Exhausted, match="only requests that free space"):
            await ask.propose(command, actor=ALICE, timeout_s=1)
    await ask.propose(c.DeleteFile("a"), actor=ALICE, request="r1", timeout_s=1)
