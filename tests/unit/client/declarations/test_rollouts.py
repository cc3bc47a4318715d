"""What `apply` decides, on the history that a real state machine keeps."""

from __future__ import annotations

import pytest

from idunno.base.causes.cause import NO_CAUSE, Cause, Why
from idunno.client.declarations.rollouts import Verdict, decide
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.deploy_history import REMEMBERED
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.scheduler.api.calls import FROM_FILE
from idunno.scheduler.handlers.applications import _history
from tests.support.state_machine import N1, SYSTEM, World, block, machine_from, snapshot_of

ALIAS = "models:/churn@champion"
DEPLOY = Verdict()


class Model:
    """Version 1 of it is "a", and serves."""

    def __init__(self):
        self.world = World.newest()
        self.files = (ModelFile("m.onnx", "m", self.world.put("m"), 10, (block("x"),)),)
        self.deploy("a")

    def deploy(self, fingerprint, canary=None, *, followed=FROM_FILE + ALIAS, error="", cause=None):
        settings = 0, 0, 1_000, 0, 0, (N1,), canary
        done = self.world.do(c.Deploy("m", "onnx", self.files, *settings, fingerprint=fingerprint, followed=followed))
        self.world.do(c.ReportWorker("m", done.version, N1, error, is_final=bool(error), cause=cause), SYSTEM)

    def rollback(self, to=0):
        self.world.do(c.ReportWorker("m", self.world.do(c.Rollback("m", to, (N1,))).version, N1), SYSTEM)

    def verdict(self, fingerprint, alias=ALIAS):
        machine = machine_from(snapshot_of(self.world.machine))
        return decide(_history(machine, machine.registry.get("m")), fingerprint, alias)


@pytest.fixture
def model():
    return Model()


def test_only_a_moved_alias_is_deployed(model):
    assert model.verdict("a").why_not == "already serves as version 1"
    assert model.verdict("b") == DEPLOY
    model.deploy("b", 10)
    assert model.verdict("b") == Verdict("is in a rollout as version 2")
    assert model.verdict("c") == DEPLOY
    model.world.do(c.Promote("m", 100))
    assert model.verdict("a") == DEPLOY


@pytest.mark.parametrize("canary", [None, 10])
def test_rollback_is_remembered_after_the_record_is_gone(model, canary):
    model.deploy("b", canary)
    model.rollback()
    for number in range(12):
        model.deploy(str(number))
    assert model.world.machine.registry.version("m", 2) is None
    assert "was rolled back as version 2" in model.verdict("b").why_not


def test_rule_and_strict_replay_reject_but_other_failures_are_retried(model):
    model.deploy("b", 10)
    model.world.do(c.JudgeRollout("m", 2, 0, b"", b"report"), SYSTEM)
    model.deploy("c", 10, error="--strict refuses it: it failed on 3 rows")
    for _ in range(REMEMBERED + 1):
        model.deploy("d", 10, error="the package index is down")
    assert "by its rule" in model.verdict("b").why_not
    assert "strict replay" in model.verdict("c").why_not
    assert model.verdict("d") == DEPLOY


def test_the_cause_of_a_failure_counts_and_not_its_words(model):
    model.deploy("b", 10, error="other words", cause=Cause(Why.STRICT_REPLAY))
    model.deploy("c", 10, error="ValueError: --strict refuses it", cause=NO_CAUSE)
    assert "strict replay" in model.verdict("b").why_not
    assert model.verdict("c") == DEPLOY


@pytest.mark.parametrize("again", [lambda model: model.deploy("b", followed=""), lambda model: model.rollback(2)])
def test_version_that_is_brought_back_by_hand_is_no_longer_rejected(model, again):
    model.deploy("b")
    model.rollback()
    again(model)
    model.deploy("c")
    assert model.verdict("a") == model.verdict("b") == DEPLOY


@pytest.mark.parametrize(
    ("followed", "ends"), [(FROM_FILE + ALIAS, True), (FROM_FILE, True), ("models:/churn@other", False)]
)
def test_moving_back_ends_only_a_rollout_that_apply_began(model, followed, ends):
    model.deploy("b", 10, followed=followed)
    assert model.verdict("a").ends_rollout == ends


def test_hotfix_stays_until_the_alias_moves(model):
    model.deploy("fix", followed="")
    assert "has not moved" in model.verdict("a").why_not
    assert model.verdict("b") == model.verdict("a", alias="") == DEPLOY
    model.deploy("pinned in the file", followed=FROM_FILE)
    assert model.verdict("a") == DEPLOY


def test_history_is_bounded_and_ends_with_the_model(model):
    for number in range(2 * REMEMBERED):
        model.deploy(str(number), 10)
    assert len(model.world.machine.registry.history("m")) == REMEMBERED + 2
    assert "serves" in model.verdict("a").why_not
    model.world.do(c.Undeploy("m"))
    assert model.world.machine.registry.history("m") == ()
