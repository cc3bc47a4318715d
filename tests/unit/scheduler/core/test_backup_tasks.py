# Slow tasks that a second worker works on, too.
from __future__ import annotations

import random

import pytest

from idunno.base.causes.cause import Cause, Why
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.commands import FailAttempt
from idunno.scheduler.core.common.messages import Held, LoadedModel, Poll
from idunno.scheduler.core.dispatch.leases import Lease, Output, PollResult
from tests.unit.scheduler.core.support import World, drops, ends, leases
from tests.unit.scheduler.ready import is_ready

QUERY_US = 50_000  # a task has ten queries


class Copies(World):
    """Two tasks; n1 has computed the first for some time, and n2 has nothing to do."""

    def __init__(self, computed_ms: int = 2_500, query_us: int = QUERY_US, *, loaded: bool = True) -> None:
        super().__init__()
        self.job("j", 1)
        [self.first] = self.says("n1")
        self.now_ms = 10_000
        self.says("n1", self.held(computed_ms))
        self.says("n2", loaded=loaded, query_us=query_us)
        self.outputs = self.dispatch.tick(self.now_ms)
        self.second = leases(self.outputs, "n2")

    def held(self, computing_ms: int = 0) -> Held:
        return Held("j", 0, 0, computing_ms)

    def says(self, node: str, *held: Held, loaded: bool = True, query_us: int = QUERY_US) -> list[Lease]:
        return leases(self.hears(node, *held, loaded=loaded, query_us=query_us), node)

    def hears(self, node: str, *held: Held, loaded: bool = True, query_us: int = QUERY_US) -> list[Output]:
        models = (LoadedModel("m", 1, 1, 1, query_us),) if loaded else ()
        polled = Poll(NodeId(node), 1, 1, [("m", 1)], list(held), 0, 0, list(models))
        return self.dispatch.poll(polled, node, 1, self.now_ms)


def test_an_idle_worker_gets_a_task_that_takes_much_longer_than_such_tasks_do() -> None:
    world = Copies()
    assert [(lease.task, lease.attempt) for lease in world.second] == [(0, 0)]
    assert "went to n2, too: n1 has computed it for 2 s" in world.dispatch.decisions.about("j")[0].why
    world.says("n2", world.held(10))
    world.says("n3")
    assert world.dispatch.tick(20_000) == []  # two are enough


@pytest.mark.parametrize(
    ("computed_ms", "query_us", "loaded"),
    [
        (0, QUERY_US, True),  # it fetches its input, or waits for a slot
        (1_900, QUERY_US, True),
        (2_900, 100_000, True),  # such tasks take a second
        (9_000, 0, False),  # the model would have to be loaded
    ],
)
def test_otherwise_it_gets_none(computed_ms: int, query_us: int, loaded: bool) -> None:
    assert Copies(computed_ms, query_us, loaded=loaded).second == []


def test_a_worker_that_has_not_run_the_model_yet_goes_by_the_figures_of_others() -> None:
    assert len(Copies(query_us=0).second) == 1


@pytest.mark.parametrize(("winner", "loser"), [("n1", "n2"), ("n2", "n1")])
def test_the_first_result_counts_and_the_other_worker_is_told_to_stop(winner: str, loser: str) -> None:
    world = Copies()
    for node in ("n1", "n2"):
        world.says(node, world.held(3_000))
    world.dispatch.reporting("j", 0, NodeId(winner))
    outputs = world.completed("j", 0)
    assert [(held.job, held.task) for held in drops(outputs, loser)] == [("j", 0)]
    assert drops(outputs, winner) == ends(outputs) == []
    assert world.dispatch.leases == {}
    assert all(not worker.leases for worker in world.dispatch.workers.values())


@pytest.mark.parametrize(("gone", "left"), [("n1", "n2"), ("n2", "n1")])
def test_when_one_of_the_two_is_lost_or_fails_the_other_goes_on_with_the_same_attempt(gone: str, left: str) -> None:
    for how in ("lost", "failed", "gave back"):
        world = Copies()
        world.says("n2", world.held(1))
        if how == "lost":
            assert ends(world.dispatch.lost(NodeId(gone), "worker is failed")) == []
        elif how == "failed":
            assert world.dispatch.leave("j", 0, NodeId(gone))
        else:
            world.says(gone)
        assert world.dispatch.leases["j", 0].node == left
        world.says(left, world.held(5_000))
        assert not world.dispatch.leave("j", 0, NodeId(left))  # its end is the attempt's
        [end] = ends(world.dispatch.lost(NodeId(left), "worker is failed"))
        assert end == FailAttempt("j", 0, NodeId(left), 0, "worker is failed", cause=Cause(Why.WORKER_LOST))


def test_a_task_that_hangs_everywhere_does_not_go_from_worker_to_worker() -> None:
    world = Copies()
    assert world.dispatch.leave("j", 0, NodeId("n1"))
    world.says("n2", world.held(9_000))
    world.says("n1")
    assert world.dispatch.tick(world.now_ms) == []


def test_a_new_scheduler_lets_both_go_on() -> None:
    old = Copies()
    new = Copies.__new__(Copies)
    World.__init__(new, "n1", "n2")
    new.ready = old.ready
    new.dispatch._ready = new.dispatch.queues._ready = old.ready
    new.dispatch.open(old.first.head, old=True)
    for node in ("n1", "n2"):
        assert drops(new.hears(node, new.held(3_000)), node) == []
    assert {node for node, worker in new.dispatch.workers.items() if worker.leases} == {"n1", "n2"}
    new.dispatch.reporting("j", 0, NodeId("n2"))
    [answer] = new.completed("j", 0)
    assert isinstance(answer, PollResult)
    assert (answer.node, len(answer.drop)) == ("n1", 1)


def test_a_cancelled_job_ends_on_both() -> None:
    world = Copies()
    world.says("n2", world.held(1))
    outputs = world.dispatch.close("j")
    assert len(drops(outputs, "n1")) == len(drops(outputs, "n2")) == 1


@pytest.mark.parametrize(
    ("queued_ms", "helper", "is_taken_back"),
    [(2_500, "idle", True), (1_900, "idle", False), (2_500, "busy", False), (2_000, "asleep", False)],
)
def test_a_task_behind_a_slow_one_goes_to_an_idle_worker(queued_ms, helper, is_taken_back) -> None:
    world = Copies(computed_ms=100)
    world.dispatch.close_poll(NodeId("n2"))
    world.job("k", 2 if helper == "busy" else 1)
    assert [lease.head.job for lease in world.says("n1", world.held(100))] == ["k"]
    world.says("n2", *(lease.held for lease in world.says("n2", loaded=helper != "asleep")), loaded=helper != "asleep")
    queued = Held("k", 0, 0, queued_ms=queued_ms)
    outputs = world.hears("n1", world.held(3_000), queued)
    assert drops(outputs, "n1") == [queued] * is_taken_back
    assert [lease.held for lease in leases(outputs, "n2")] == [Held("k", 0, 0)] * is_taken_back
    assert ends(outputs) == leases(outputs, "n1") == []


class Workers(World):
    """Slow workers that fail, die, lose answers and finish in any order."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.rng, self.copied, self.results = random.Random(seed), 0, list[int]()
        self.held: dict[str, dict[int, int]] = {f"n{i}": {} for i in range(1, 5)}  # task -> its attempt
        self.failed: set[int] = set()
        self.job("j", 12)

    def take(self, outputs: list[Output]) -> None:
        for output in outputs:
            if isinstance(output, FailAttempt):
                self.end_attempt(output)
                continue
            held = self.held[output.node]
            for gone in output.drop:
                if held.get(gone.task) == gone.attempt:
                    del held[gone.task]
            if self.rng.random() < 0.9:  # else the answer gets lost
                held.update({lease.task: lease.attempt for lease, _ in output.leases})
            self.copied += any(lease is not self.dispatch.leases["j", lease.task] for lease, _ in output.leases)

    def end_attempt(self, end: FailAttempt) -> None:
        """The log counts only the end of the present attempt."""
        if end.task not in self.results and end.attempt == self.ready.ended.get((end.job, end.task), 0):
            self.failed.add(end.task)
            self.take(self.fail(end))

    def step(self, *, faults: bool) -> None:
        self.now_ms += self.rng.randrange(500)
        node = self.rng.choice(list(self.held))
        held, what = self.held[node], self.rng.random()
        if held and what < 0.1:
            task, attempt = self.rng.choice(list(held.items()))
            del held[task]
            self.dispatch.reporting("j", task, NodeId(node))
            if faults and task not in self.failed and what < 0.05:
                if not self.dispatch.leave("j", task, NodeId(node)):
                    self.end_attempt(FailAttempt("j", task, NodeId(node), attempt, "broke"))
            elif task not in self.results:
                self.results.append(task)
                self.take(self.completed("j", task, self.now_ms))
            self.take(self.dispatch.reported("j", task, NodeId(node)))
        elif faults and what < 0.12 and not self.failed & held.keys():
            held.clear()
            self.take(self.dispatch.lost(NodeId(node), "worker is failed"))
        elif what < 0.3:
            self.take(self.dispatch.tick(self.now_ms))
        else:
            times = [(0, 0), (9_000, 0), (9_000, 0), (0, 9_000)]
            items = tuple(Held("j", task, attempt, *self.rng.choice(times)) for task, attempt in held.items())
            polled = Poll(NodeId(node), 1, 1, [("m", 1)], list(items), 0, 0, [LoadedModel("m", 1, 1, 1, QUERY_US)])
            self.take(self.dispatch.poll(polled, node, 1, self.now_ms))

    def check(self) -> None:
        leases = self.dispatch.leases
        for node, worker in self.dispatch.workers.items():
            assert all(lease.node == node and key in leases for key, lease in worker.leases.items())
        for key, lease in leases.items():
            assert not is_ready(self.dispatch.queues, *key)
            if not lease.ended and not lease.reporting:
                assert self.dispatch.workers[lease.node].leases[key] is lease


@pytest.mark.slow
def test_every_task_has_one_result_whatever_happens_to_its_copies() -> None:
    copied = 0
    for seed in range(60):
        world = Workers(seed)
        for step in range(3_000):
            world.step(faults=step < 600)
            world.check()
            if len(world.results) == 12:
                break
        assert sorted(world.results) == list(range(12)), f"seed {seed}"
        assert world.dispatch.leases == {}, f"seed {seed}"
        copied += world.copied
    assert copied > 40
