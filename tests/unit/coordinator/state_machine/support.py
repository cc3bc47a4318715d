# Jobs, files and commands for tests of the state machine.
from __future__ import annotations

from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.state.block_checks import small_block
from tests.support.state_machine import N1, N2, SYSTEM, World, done, machine_from, snapshot_of, user
from tests.unit.coordinator.state_machine.every_command import FILES


def fail(job: str, task: int, attempt: int, error: str = "it broke", *, fatal: bool = False) -> c.FailAttempt:
    return c.FailAttempt(job, task, N2, attempt, error, fatal)


class Jobs(RuleBasedStateMachine):
    """One job at a time, all reports in any order and as often as you like, against a list of task
    states."""

    def __init__(self) -> None:
        super().__init__()
        self.world = World()
        self.job = ""
        self.sizes: list[int] = []
        self.states: list[str] = []
        self.attempts: list[int] = []
        self.answered = 0
        self.cancelled = False
        self.serial = 0

    @initialize()
    def begin(self) -> None:
        self.world.deployed()
        self.next_job(7, 3)

    @precondition(lambda self: self.job and (self.cancelled or "ready" not in self.states))
    @rule(queries=st.integers(1, 12), size=st.integers(1, 5))
    def next_job(self, queries: int, size: int) -> None:
        self.serial += 1
        self.job, self.cancelled = f"job{self.serial}", False
        self.world.planned(queries, size, self.job)
        self.sizes = [min(size, queries - first) for first in range(0, queries, size)]
        self.states = ["ready"] * len(self.sizes)
        self.attempts = [0] * len(self.sizes)

    @precondition(lambda self: self.sizes)
    @rule(data=st.data(), lie=st.sampled_from([0, 0, 0, 1]))
    def complete(self, data: Any, lie: int) -> None:
        task = data.draw(st.integers(0, len(self.sizes) - 1))
        applied = self.world.apply(done(self.job, task, self.sizes[task] + lie), SYSTEM)
        if self.cancelled or self.states[task] != "ready":
            assert not applied.result.counted  # type: ignore[union-attr]
        elif lie:
            assert isinstance(applied.error, InvalidArgument)
        else:
            assert applied.result.counted  # type: ignore[union-attr]
            self.states[task] = "success"
            self.answered += self.sizes[task]

    @precondition(lambda self: self.sizes)
    @rule(data=st.data(), fatal=st.booleans())
    def fail(self, data: Any, fatal: bool) -> None:
        task = data.draw(st.integers(0, len(self.sizes) - 1))
        attempt = data.draw(st.integers(0, 2))
        result = self.world.do(fail(self.job, task, attempt, fatal=fatal), SYSTEM)
        counts = not self.cancelled and self.states[task] == "ready" and attempt == self.attempts[task]
        assert result.counted == counts
        if counts:
            self.attempts[task] += 1
            if fatal or self.attempts[task] == 3:
                self.states[task] = "failed"

    @precondition(lambda self: "ready" in self.states and not self.cancelled)
    @rule(sure=st.sampled_from([False, False, False, True]))
    def cancel(self, sure: bool) -> None:
        if sure:
            self.world.do(c.CancelJob(self.job))
            self.cancelled = True

    @rule()
    def restart_from_a_snapshot(self) -> None:
        restored = machine_from(snapshot_of(self.world.machine))
        assert restored.digest() == self.world.machine.digest()
        for job in restored.ledger.jobs():
            assert restored.ledger.counts(job.job) == self.world.machine.ledger.counts(job.job)
        self.world.machine = restored

    @invariant()
    def the_ledger_says_the_same(self) -> None:
        if not self.job:
            return
        ledger = self.world.machine.ledger
        assert [t.state for t in ledger.tasks(self.job)] == self.states
        over = self.cancelled or "ready" not in self.states
        assert [j.job for j in ledger.unfinished()] == ([] if over else [self.job])
        state = "cancelled" if self.cancelled else "running" if not over else "success"
        if state == "success" and "failed" in self.states:
            state = "failed"
        assert ledger.job(self.job).state == state
        ready = [i for i, s in enumerate(self.states) if s == "ready"] if not over else []
        found, task = [], -1
        while (task := ledger.next_ready(self.job, task)) >= 0:
            found.append(task)
        assert found == ready
        ended = [i for i, state in enumerate(self.states) if state != "ready"]
        for first in (0, 2):
            assert [t.task for t in ledger.ended(self.job, first)] == [i for i in ended if i >= first]
        counts = ledger.counts(self.job)
        assert counts.ready == self.states.count("ready")
        left = min(counts.ready * ledger.task_queries(self.job), sum(self.sizes) - counts.done)
        assert ledger.pending_rows("digits") == (0 if over else left)
        all_tasks = ledger.unfinished_tasks()
        told = (all_tasks.tasks, all_tasks.ready, all_tasks.success, all_tasks.failed)
        assert told == ((0, 0, 0, 0) if over else (counts.tasks, counts.ready, counts.success, counts.failed))
        assert counts.done == sum(n for n, s in zip(self.sizes, self.states, strict=True) if s == "success")
        assert self.world.machine.registry.rows_done("digits") == self.answered


def small(put: str, name: str, content: bytes = b"hello", if_version: int | None = None) -> c.PutSmall:
    return c.PutSmall(put, name, small_block(content).block, content, if_version)


def team_world() -> World:
    """Three users, of whom Alice has deployed `digits`."""
    world = World.newest()
    for i, name in enumerate(("alice", "bob", "carol")):
        world.do(c.AddUser(user(name, i=60 + i), "t-user"), SYSTEM)
    world.deployed()
    return world


def redeploy(world, actor, runtime="onnx", **more):
    own = f"models/of-{actor.name}"
    files = (replace(FILES[0], name=own, version=world.put(own, "digits", actor)),)
    command = c.Deploy("digits", runtime, files, 0, 0, 1_000, 0, 0, (N1,), **more)
    version = world.do(command, actor, f"r{len(world.log)}").version
    world.do(c.ReportWorker("digits", version, N1), SYSTEM)
