"""The roles and leases keep their promise under faults, and each of their rules is needed."""

import pytest

from idunno.sandbox.secondary.leases import HolderEnd
from idunno.worker.secondaries import roles
from idunno.worker.secondaries.roles import SecondaryRole
from tests.simulation.secondaries import machine
from tests.simulation.secondaries.world import (
    DOWN,
    FAULTS,
    LOST,
    STALE,
    TWO_WRITERS,
    Violation,
    World,
    check_recovery,
    run_world,
)


def test_random_faults_lose_nothing_and_service_returns():
    worlds = [run_world(seed) for seed in range(150)]
    assert {fault for world in worlds for fault in world.faults} == set(FAULTS)
    assert sum(len(world.log.record.promoted_epochs) for world in worlds) > 150


@pytest.mark.parametrize("victim", ["holder", "secondary"])
@pytest.mark.parametrize("fault", FAULTS)
def test_the_app_serves_again_while_one_fault_lasts(fault, victim):
    world = World(0)
    world.heal()
    world.hit(fault, getattr(world.log.record, victim))
    check_recovery(world)


def test_a_holder_that_has_rebooted_waits_for_a_secondary_that_is_away():
    world = World(0)
    world.heal()
    world.run(2)
    before = world.log.record
    world.hit("pause", before.secondary)
    world.hit("reboot", before.holder)
    rebooted_s = world.now_s
    world.run(60)
    assert world.log.record.is_yielded
    assert world.clients.wrote_s <= rebooted_s
    world.heal()
    assert world.log.record.holder == before.secondary


def no_wait(patch):
    patch.setattr(HolderEnd, "lets_out", lambda end, mark, now_ns: now_ns < end.lease_end_ns)


def no_lease(patch):
    patch.setattr(HolderEnd, "lets_out", lambda end, mark, now_ns: mark <= end.safe)


def no_outwaiting(patch):
    on_stopped = SecondaryRole.on_stopped
    patch.setattr(SecondaryRole, "on_stopped", lambda role, lease_end_ns: on_stopped(role, 0))


def a_broken_stream_opens_the_gate(patch):
    patch.setattr(HolderEnd, "fail", HolderEnd.close)


def a_rebooted_holder_drops(patch):
    patch.setattr(machine, "may_lack_writes", lambda *_, has_folder: not has_folder)


def a_rebooted_secondary_takes_over(patch):
    after_restart = SecondaryRole.after_restart
    patch.setattr(SecondaryRole, "after_restart", lambda *given, is_sealed: after_restart(*given, is_sealed=True))


def a_secondary_trusts_membership(patch):
    patch.setattr(roles, "PATIENCE_S", 1e9)
    patch.setattr(World, "seems_alive", lambda *_, to: True)


@pytest.mark.parametrize(
    ("plant", "kinds"),
    [
        (no_wait, {LOST}),
        (no_lease, {STALE}),
        (no_outwaiting, {STALE}),
        (a_broken_stream_opens_the_gate, {LOST, STALE, TWO_WRITERS}),
        (a_rebooted_holder_drops, {LOST}),
        (a_rebooted_secondary_takes_over, {LOST}),
        (a_secondary_trusts_membership, {DOWN}),
    ],
)
def test_a_planted_bug_is_found(plant, kinds, monkeypatch):
    plant(monkeypatch)
    with pytest.raises(Violation) as found:  # noqa: PT012 - one of them raises
        for seed in range(300):
            run_world(seed)
    assert found.value.kind in kinds
