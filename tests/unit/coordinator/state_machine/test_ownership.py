"""Transfers and shares."""

from __future__ import annotations

import pytest

from idunno.base.errors import Conflict, InvalidArgument, NotFound, PermissionDenied
from idunno.coordinator.alias_owners import check_aliases
from idunno.coordinator.state_machine.ownership import code_owners, family, unaccepted_owners
from idunno.coordinator.state_machine.reading import may_read, may_read_block
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, VariantRecord
from idunno.coordinator.state_machine.schema.records import deployer_of
from idunno.coordinator.state_machine.schema.team_commands import Share, Transfer
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import (
    ADMIN,
    ALICE,
    BOB,
    N1,
    SYSTEM,
    block,
    done,
    key,
    machine_from,
    snapshot_of,
    user,
)
from tests.unit.coordinator.state_machine.support import redeploy, small, team_world

CAROL = Actor("carol", Role.USER)
DIGITS = (("model", "digits"),)


FRONT = c.SetApplication(ApplicationRecord("digits", (StageRecord((VariantRecord("digits"),)),)))


@pytest.fixture
def world():
    world = team_world()
    yield world
    assert machine_from(snapshot_of(world.machine)).digest() == world.machine.digest()
    assert world.machine.recount() == world.machine.references


def people(world):
    return sorted((r.version, r.owner, deployer_of(r)) for r in world.machine.registry.versions("digits"))


def is_denied(world, command, actor):
    return isinstance(world.apply(command, actor).error, PermissionDenied)


def test_transfer_moves_all_versions_and_keeps_their_deployers(world):
    redeploy(world, ADMIN)
    world.do(Transfer(DIGITS, "root", "bob"), ADMIN)
    assert people(world) == [(1, "bob", "alice"), (2, "bob", "root")]
    assert is_denied(world, c.Rollback("digits", 0, (N1,)), ALICE)
    world.do(c.Rollback("digits", 0, (N1,)), BOB)


def test_owner_of_an_earlier_version_transfers_only_that(world):
    redeploy(world, ADMIN)
    world.do(Transfer(DIGITS, "alice", "bob"))
    assert people(world) == [(1, "bob", "alice"), (2, "root", "root")]


def test_objects_of_others_do_not_move(world):
    assert not world.do(Transfer((*DIGITS, ("file", "models/digits")), "bob", "carol"), BOB).changed
    with pytest.raises(Conflict):
        world.do(Share(DIGITS, "bob", "carol"), BOB)


@pytest.mark.parametrize("kind", [Transfer, Share])
def test_recipient_must_be_able_to_act(world, kind):
    world.do(c.RevokeUser("bob"), ADMIN)
    world.do(c.AddKey(key("k", "rita"), user("rita", "reader", i=70)), ADMIN)
    for name in ("bob", "nobody", "rita", "carol@local"):
        with pytest.raises((NotFound, InvalidArgument)):
            world.do(kind(DIGITS, "alice", name))


@pytest.mark.parametrize("objects", [DIGITS, (("user", "alice"),)])
def test_co_owner_deploys_but_passes_nothing_on(world, objects):
    world.do(Share(objects, "alice", "bob"))
    world.do(c.RevokeUser("alice"), ADMIN)
    redeploy(world, BOB)
    redeploy(world, ADMIN)
    assert people(world)[1:] == [(2, "alice", "bob"), (3, "alice", "root")]
    assert is_denied(world, Share(DIGITS, "alice", "carol"), BOB)
    assert is_denied(world, Transfer(DIGITS, "alice", "bob"), BOB)
    with pytest.raises(PermissionDenied):
        redeploy(world, BOB, "upstream")
    world.do(Share(objects, "alice", "bob", remove=True), BOB)
    assert is_denied(world, c.Undeploy("digits"), BOB)


def test_application_in_front_of_a_shared_model_stays_with_its_owner(world):
    world.do(Share(DIGITS, "alice", "bob"))
    world.do(FRONT, BOB)
    assert world.machine.applications.get("digits").owner == "alice"
    world.do(c.RemoveApplication("digits"), BOB)


def test_share_ends_with_the_model_and_with_the_co_owner(world):
    world.do(Share(DIGITS, "alice", "bob"))
    world.do(Share(DIGITS, "alice", "carol"))
    world.do(c.RevokeUser("bob"), ADMIN)
    assert world.machine.shares.co_owners("model", "digits", "alice") == ["carol"]
    world.do(c.Undeploy("digits"))
    redeploy(world, ALICE)
    assert is_denied(world, c.Undeploy("digits"), CAROL)


def test_co_owners_put_leaves_a_file_to_its_owner(world):
    world.do(Share((("user", "alice"),), "alice", "bob"))
    world.put("notes")
    world.put("notes", actor=BOB)
    for command in (small("p", "notes"), c.DeleteFile("notes"), c.RestoreTrash("notes")):
        world.do(command, BOB)
    assert {record.owner for record in world.machine.namespace.history("notes")} == {"alice"}
    assert is_denied(world, small("q", "notes"), CAROL)


def readers(world, name):
    """Those who may read the file, which must be those who may read its block."""
    by_name = [one for one in (ALICE, BOB, CAROL) if may_read(name, one, world.machine)]
    assert all(may_read_block(block(name).block, one, world.machine) for one in by_name)
    assert world.machine.recount() == world.machine.references
    return by_name


def test_a_file_is_private_until_its_prefix_is_shared_or_it_is_transferred(world):
    for name in ("team/a/1", "teams/2", "one"):
        world.put(name, name)
    world.put("team/bobs", "team/bobs", BOB)
    assert not may_read_block(block("one").block, CAROL, world.machine)
    world.do(Share((("file", "team/"), ("file", "one")), "alice", "carol"))
    assert readers(world, "team/a/1") == readers(world, "one") == [ALICE, CAROL]
    assert (readers(world, "teams/2"), readers(world, "team/bobs")) == ([ALICE], [BOB])
    assert is_denied(world, Share((("file", "teams/"),), "alice", "carol"), CAROL)
    world.do(Transfer((("file", "one"),), "alice", "bob"))
    assert readers(world, "one") == [BOB]
    assert not may_read_block(block("one").block, ALICE, world.machine)


def test_finished_job_moves_with_the_right_to_its_blocks(world):
    world.planned(4, 4)
    command = Transfer((("job", "job1"),), "alice", "bob")
    assert not world.do(command).changed
    world.do(c.CancelJob("job1"))
    world.do(command)
    assert [may_read_block(block("job1").block, one, world.machine) for one in (ALICE, BOB)] == [False, True]
    assert world.machine.ledger.newest(9, "bob") == ["job1"]
    world.do(c.ForgetJob("job1"), BOB)


def test_trust_in_an_owner_follows_transfers_but_not_a_taken_name(world):
    world.do(Transfer(DIGITS, "alice", "bob"))
    world.do(Transfer(DIGITS, "bob", "carol"), BOB)
    assert unaccepted_owners(world.machine, "digits", ["alice"]) == []
    world.do(c.Undeploy("digits"), CAROL)
    redeploy(world, BOB)
    assert unaccepted_owners(world.machine, "digits", ["alice"]) == ["bob"]
    world.do(Transfer(DIGITS, "bob", "alice"), BOB)
    assert unaccepted_owners(world.machine, "digits", ["alice"]) == ["bob"]
    accepted = code_owners(world.machine, "digits")
    world.do(Transfer(DIGITS, "alice", "carol"))
    assert unaccepted_owners(world.machine, "digits", accepted) == []


def test_job_moves_after_its_input_was_dropped(world):
    world.put(name := ".idunno/jobs/job1/input")
    world.do(c.SubmitJob("job1", "digits", name, 1, "lines", drops_input=True))
    world.do(c.PlanJob("job1", 4, 4), SYSTEM)
    world.do(done("job1", 0, 4), SYSTEM)
    assert world.machine.ledger.job("job1").input_dropped
    assert world.do(Transfer((("job", "job1"),), "alice", "bob")).changed


def test_new_owner_of_an_application_keeps_its_pins(world):
    stages = (StageRecord((VariantRecord("digits", 1),)),)
    world.do(c.SetApplication(ApplicationRecord("app", stages)))
    world.do(Transfer((("application", "app"),), "alice", "bob"))
    assert world.do(c.SetApplication(ApplicationRecord("app", stages, cache_s=5)), BOB).changed


@pytest.mark.parametrize("name", ["service.digits", "digits.onnx", "digits.1"])
def test_co_owners_alias_or_clipper_version_stays_with_the_model(world, name):
    world.do(Share(DIGITS, "alice", "bob"))
    command = c.SetApplication(ApplicationRecord(name, FRONT.application.stages, labels=(("clipper-model", "digits"),)))
    check_aliases(command, BOB, world.machine)
    world.do(command, BOB)
    assert world.machine.applications.get(name).owner == "alice"
    assert family(world.machine, "digits") == [*DIGITS, ("application", name)]
    world.do(c.RemoveApplication(name), BOB)


def test_co_owner_deploys_a_removed_model_again_behind_its_application(world):
    world.do(Share(DIGITS, "alice", "bob"))
    world.do(FRONT)
    world.do(c.Undeploy("digits"), BOB)
    redeploy(world, BOB)
    assert people(world) == [(2, "alice", "bob")]
    assert not world.machine.applications.get("digits").awaited
    world.do(c.Undeploy("digits"), BOB)


def test_label_of_a_shared_model_opens_no_other_name(world):
    world.do(c.SetApplication(ApplicationRecord("service", FRONT.application.stages)))
    world.do(Share((("application", "service"),), "alice", "bob"))
    command = c.SetApplication(ApplicationRecord("service.digits", labels=(("clipper-model", "service"),)))
    with pytest.raises(PermissionDenied):
        check_aliases(command, BOB, world.machine)
