"""What the audit log records, keeps, and shows to whom."""

from __future__ import annotations

import pytest

from idunno.coordinator.state_machine import audit_rules, permissions
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord
from idunno.coordinator.state_machine.schema.team_commands import RecordChange, Share, Transfer
from idunno.coordinator.state_machine.state import audit_log
from idunno.features.audit.api import AuditQuery
from idunno.features.audit.core import search
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import (
    ADMIN,
    ALICE,
    BOB,
    N1,
    SYSTEM,
    World,
    key,
    machine_from,
    snapshot_of,
    user,
)
from tests.unit.coordinator.state_machine.every_command import FILES
from tests.unit.coordinator.state_machine.support import redeploy, small, team_world

CAROL = Actor("carol", Role.USER)
DIGITS = (("model", "digits"),)


def entries(world, reader=ADMIN, **filters):
    found = filter(None, search(world.machine, AuditQuery(**filters), reader, {}))
    return [(record.actor, record.action) for record in found][::-1]


def test_every_command_of_a_user_has_a_rule():
    of_users = {kind for kind, (role, _) in permissions.RULES.items() if role is not Role.NODE}
    assert of_users <= {*audit_rules.RULES, *audit_rules.NOT_CHANGES}


@pytest.mark.parametrize(
    "command",
    [
        small("p", "notes"),
        c.DeleteFile("models/digits"),
        c.Deploy("digits", "onnx", FILES, 0, 0, 1_000, 0, 0, (N1,)),
        c.SetBatchSize("digits", 7),
        c.Undeploy("digits"),
        c.AddKey(key("k", "shop"), user("shop")),
        c.RevokeToken("t-user"),
        c.RevokeUser("bob"),
        c.GrantPorts("bob", (443,)),
        c.PauseNode(N1, True),
        Share(DIGITS, "alice", "bob"),
        Transfer(DIGITS, "alice", "bob"),
    ],
    ids=lambda command: type(command).__name__,
)
def test_change_is_recorded_once_with_time_and_key(command):
    world = team_world()
    before = len(entries(world))
    world.now_ms = 5_000
    assert world.apply(command, Actor("rita", Role.READER)).error
    for _ in range(2):
        world.do(command, Actor("root", Role.ADMIN, "abc"), "request")
    (record,) = world.machine.audit.records()[before:]
    assert (record.at_ms, record.actor, record.key) == (5_000, "root", "abc")


@pytest.mark.parametrize(("promote", "action"), [(True, "model.promote"), (False, "model.rollback")])
def test_decision_of_a_rule_is_recorded_without_its_evidence(promote, action):
    world = team_world()
    redeploy(world, ALICE, trial=10, rule=b"rule")
    world.do(c.JudgeRollout("digits", 2, 0, b"evidence"), SYSTEM)
    world.do(c.JudgeRollout("digits", 2, 1, b"", b"report", promote), SYSTEM)
    assert entries(world, ALICE, object="digits")[2:] == [(audit_log.AUTOMATIC, action)]
    assert entries(world, user="automatic", object="digits") == [(audit_log.AUTOMATIC, action)]


def test_version_is_recorded_as_failed_once_no_worker_can_load_it():
    world = team_world()
    for is_final in (False, True):
        world.do(c.ReportWorker("digits", world.deploy(), N1, "private", is_final=is_final), SYSTEM)
    assert [r.detail for r in world.machine.audit.records() if r.action == "model.fail"] == ["version 3"]


def test_nothing_is_recorded_before_the_upgrade():
    world = World()
    world.do(c.RaiseVersion(6), ADMIN)
    world.deployed()
    world.do(c.RaiseVersion(7), ADMIN)
    assert entries(world) == [("root", "cluster.upgrade")]


def test_contents_and_default_outputs_are_left_out():
    world = team_world()
    world.do(small("p", "notes", b"private"))
    world.do(c.SetApplication(ApplicationRecord("app", labels=(("a", "private"),), default='"private"')))
    world.do(c.AddKey(key("k", "shop", b"private".ljust(32)), user("shop")), ADMIN)
    assert "private" not in repr(world.machine.audit.records())


def test_flood_evicts_only_itself_and_equally_after_a_snapshot(monkeypatch):
    monkeypatch.setattr(audit_log, "ENTRIES_MAX", 20)
    world = team_world()
    world.put("notes", actor=BOB)
    kept = {
        record for record in world.machine.audit.records() if (record.actor, record.action) != ("alice", "file.put")
    }
    copy, copied_at = world.machine, 0
    for i in range(1, 200):
        world.do(small(f"p{i}", f"f{i}"))
        world.do(c.SetBatchSize("digits", i))
        world.do(c.SetLoaded("digits", i % 2 == 0))
        if i == 100:
            copy, copied_at = machine_from(snapshot_of(world.machine)), len(world.log)
    assert kept < set(world.machine.audit.records())
    assert len(entries(world)) == 40
    for index, payload in enumerate(world.log[copied_at:], copied_at + 1):
        copy.apply(index, payload)
    assert copy.digest() == world.machine.digest()


def test_history_comes_with_a_transfer_or_share_but_not_with_a_name():
    world = team_world()
    assert entries(world, BOB) == [("bob", "user.login")]
    world.do(Transfer(DIGITS, "alice", "bob"))
    world.do(Share(DIGITS, "bob", "carol"), BOB)
    history = [("alice", "model.deploy"), ("alice", "model.transfer"), ("bob", "model.share")]
    assert [entries(world, reader, action="model") for reader in (ALICE, BOB, CAROL)] == [history[:2], history, history]
    world.do(c.Undeploy("digits"), ADMIN)
    redeploy(world, CAROL)
    assert entries(world, BOB)[-1] == ("root", "model.undeploy")
    assert entries(world, CAROL, object="dig*") == [("carol", "model.deploy")]


def test_next_holder_of_a_released_name_sees_nothing_earlier():
    world = team_world()
    for request in "ab":
        world.do(c.RevokeUser("alice"), ADMIN, request)
    assert entries(world, ALICE) == []


def test_filters_combine():
    world = team_world()
    world.now_ms = 9_000
    redeploy(world, ADMIN)
    assert entries(world, action="deploy", until_ms=8_999) == [("alice", "model.deploy")]
    assert entries(world, since_ms=9_000) == [("root", "file.put"), ("root", "model.deploy")]
    assert entries(world, user="root", object="digits") == [("root", "model.deploy")]


def test_flood_of_many_actions_spares_the_deploys_of_others(monkeypatch):
    monkeypatch.setattr(audit_log, "ENTRIES_MAX", 40)
    log = audit_log.AuditLog()
    for actor, action in [("ci", "deploy")] * 15 + [("bob", i % 10) for i in range(200)]:
        log.append(RecordChange(f"model.{action}", "m"), 0, actor, "")
    assert sum(record.actor == "ci" for record in log.records()) == 15


def test_retention_is_recorded_as_it_is_typed():
    world = team_world()
    world.do(c.SetRetention("in/", 0, 86_400_000))
    world.do(c.SetRetention("in/"))
    assert [(r.action, r.detail) for r in world.machine.audit.records()[-2:]] == [
        ("retention.set", "1d"),
        ("retention.remove", ""),
    ]
