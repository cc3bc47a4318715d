"""Who is to blame for a failed task, and what follows: by example, and in worlds of good and bad
workers and tasks."""

from __future__ import annotations

import heapq
from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.state.attempts import ATTEMPTS_ALLOWED
from idunno.scheduler.core.common.decisions import Decisions
from idunno.scheduler.core.common.messages import Poll
from idunno.scheduler.core.dispatch.dispatch import Dispatch
from idunno.scheduler.core.dispatch.health import PAUSE_FIRST_MS, PAUSE_MAX_MS, STRIKES, Health
from idunno.scheduler.core.dispatch.leases import Lease, Output, PollResult
from idunno.scheduler.core.dispatch.queues import PATIENCE_MS, JobHead
from tests.support.seeds import examples
from tests.unit.scheduler.ready import Readies

A, B, C = NodeId("a"), NodeId("b"), NodeId("c")
ALL = {"m": {A, B, C}, "n": {A, B, C}, "o": {A, B, C}}


def fails(health: Health, task: int, *on: NodeId, model: str = "m", now_ms: int = 0) -> None:
    health.record_attempt(model, ("j", task), frozenset(on), None, "no memory", now_ms)


def does(health: Health, node: NodeId, task: int, *failed_on: NodeId, model: str = "m", now_ms: int = 0) -> None:
    health.record_attempt(model, ("j", task), frozenset(failed_on), node, "", now_ms)


def excluded(health: Health) -> list[tuple[str, str]]:
    return [(one.node, one.model) for one in health.excluded(ALL)]


def takes(health: Health, node: NodeId, now_ms: int, *busy_with: str, model: str = "m") -> bool:
    return health.may_take(node, model, ALL[model], set(busy_with), now_ms)


# -- by example ------------------------------------------------------------------------------------


def test_a_worker_on_which_tasks_fail_in_a_row_is_excluded_and_says_why() -> None:
    health = Health()
    for task in range(STRIKES):
        assert excluded(health) == []
        assert takes(health, A, 0)
        fails(health, task, A)
    [one] = health.excluded(ALL)
    assert (one.node, one.model) == (A, "m")
    assert one.why(0) == (
        "gets no tasks of m: 3 in a row failed on it, and on no other worker; it is tried again in 5 s; "
        "it has failed for 0 s"
    )
    assert not takes(health, A, 0)
    assert takes(health, B, 0)
    assert takes(health, A, 0, model="n")


def test_it_is_tried_with_one_task_after_pauses_that_double_and_one_success_brings_it_back() -> None:
    health, now_ms, pauses = Health(), 0, []
    for task in range(30):
        fails(health, task, A, now_ms=now_ms)
        if task + 1 >= STRIKES:
            [one] = health.excluded(ALL)
            assert not takes(health, A, one.again_ms - 1)
            assert takes(health, A, one.again_ms)
            assert not takes(health, A, one.again_ms, "m")
            pauses.append(one.again_ms - now_ms)
            now_ms = one.again_ms
    assert pauses[:3] == [PAUSE_FIRST_MS, 2 * PAUSE_FIRST_MS, 4 * PAUSE_FIRST_MS]
    assert pauses[-1] == PAUSE_MAX_MS
    does(health, A, 99, now_ms=now_ms)
    assert excluded(health) == []


def test_a_task_that_fails_elsewhere_too_is_to_blame_until_another_worker_does_it() -> None:
    health = Health()
    for task in range(STRIKES):
        fails(health, task, A)
    fails(health, 0, A, B)
    assert excluded(health) == []
    does(health, C, 0, A, B)
    assert excluded(health) == [(A, "m")]


def test_what_others_do_later_is_no_strike_against_a_worker_that_works_again() -> None:
    health = Health()
    for task in range(STRIKES):
        fails(health, task, A)
    does(health, A, 9)
    for task in range(STRIKES):
        does(health, B, task, A)
    assert excluded(health) == []


def test_a_worker_that_fails_with_several_models_and_works_with_none_is_excluded_for_all() -> None:
    health = Health()
    for model in ("m", "n"):
        for task in range(STRIKES):
            fails(health, task, A, model=model)
    assert excluded(health) == [(A, "")]
    assert not takes(health, A, 0, model="o")
    assert takes(health, A, PAUSE_FIRST_MS, model="o")
    assert not takes(health, A, PAUSE_FIRST_MS, "n", model="o")
    does(health, A, 1, model="o")
    assert excluded(health) == [(A, "m"), (A, "n")]
    does(health, A, 1, model="m")
    does(health, A, 1, model="n")
    assert excluded(health) == []


def test_where_all_workers_fail_none_is_excluded() -> None:
    health = Health()
    for number, node in enumerate((A, B, C)):
        for task in range(STRIKES):
            fails(health, 10 * number + task, node)
    assert excluded(health) == []
    assert takes(health, A, 0)
    assert health.excluded({"m": {A}}) == []


def test_a_new_process_a_new_version_and_a_node_that_left_begin_without_strikes() -> None:
    for forget in ("process", "version", "left"):
        health = Health()
        health.model_changed("m", 1)
        health.on_poll(A, 1)
        for task in range(STRIKES):
            fails(health, task, A)
        health.model_changed("m", 1)
        health.on_poll(A, 1)
        assert excluded(health) == [(A, "m")]
        if forget == "process":
            health.on_poll(A, 2)
        elif forget == "version":
            health.model_changed("m", 2)
        else:
            health.left(A)
        assert excluded(health) == []


def test_a_task_that_failed_is_for_the_best_worker_that_there_is() -> None:
    health = Health()
    fails(health, 0, A)
    assert [health.may_retry(node, "m", frozenset({A}), {A, B, C}) for node in (A, B, C)] == [False, True, True]
    fails(health, 1, B)  # b has a strike, c none
    assert [health.may_retry(node, "m", frozenset({A}), {A, B, C}) for node in (A, B, C)] == [False, False, True]
    assert [health.may_retry(node, "m", frozenset({A}), {A, B}) for node in (A, B)] == [False, True]
    assert health.may_retry(A, "m", frozenset({A}), {A})


# -- worlds ----------------------------------------------------------------------------------------


@dataclass
class Toil:
    """Workers with a speed each do the tasks of jobs; some workers fail at once at everything, some
    tasks everywhere."""

    speeds_ms: dict[str, int]
    bad: set[str] = field(default_factory=set)
    poison: set[int] = field(default_factory=set)
    now_ms: int = 0
    poison_of: str = ""  # the only job whose tasks are poison; "": all
    mended_ms: int = 1 << 60  # when the bad workers become good ones
    done: dict[tuple[str, int], str] = field(default_factory=dict)
    done_ms: dict[tuple[str, int], int] = field(default_factory=dict)
    failed: set[tuple[str, int]] = field(default_factory=set)
    fails: dict[str, int] = field(default_factory=dict)
    events: list[tuple[int, int, str, Lease | None]] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.ready, self.serial = Readies(), 0
        self.dispatch = Dispatch(0, [], Decisions(), self.ready)
        for name in self.speeds_ms:
            self.poll(name)

    def run(self, job: str, tasks: int, client: str = "ann") -> int:
        """How long all its tasks take."""
        began_ms = self.now_ms
        self.ready.set(job, range(tasks))
        self.dispatch.open(JobHead(job, "m", client, began_ms, 1), old=False)
        self.take(self.dispatch.wake(self.now_ms))
        while sum(key[0] == job for key in [*self.done, *self.failed]) < tasks:
            tick_ms = self.now_ms // 500 * 500 + 500
            if self.events and self.events[0][0] <= tick_ms:
                self.now_ms, _, name, lease = heapq.heappop(self.events)
                assert lease is not None
                self.end(name, lease)
            else:
                self.now_ms = tick_ms
                assert self.now_ms < began_ms + 3_600_000, "an hour, and it is not over"
                for name in self.speeds_ms:
                    self.dispatch.workers[NodeId(name)].polled_ms = self.now_ms
                self.take(self.dispatch.tick(self.now_ms) + self.dispatch.wake(self.now_ms))
        return self.now_ms - began_ms

    def poll(self, name: str) -> None:
        node = NodeId(name)
        held = tuple(lease.held for *_, of, lease in self.events if of == name and lease is not None)
        polled = Poll(node, 1, int(not held), [("m", 1)], list(held), 0, 0)
        self.take(self.dispatch.poll(polled, name, 1, self.now_ms))

    def take(self, outputs: list[Output]) -> None:
        for output in outputs:
            assert isinstance(output, PollResult)
            assert not output.drop
            for lease, _ in output.leases:
                self.serial += 1
                fast = output.node in self.bad
                end_ms = self.now_ms + (10 if fast else self.speeds_ms[output.node])
                heapq.heappush(self.events, (end_ms, self.serial, output.node, lease))

    def end(self, name: str, lease: Lease) -> None:
        job, task, node = lease.head.job, lease.task, NodeId(name)
        self.ready.over(job, task)
        if self.now_ms >= self.mended_ms:
            self.bad.clear()
        if name in self.bad or (task in self.poison and self.poison_of in ("", job)):
            self.fails[name] = self.fails.get(name, 0) + 1
            self.ready.failed[job, task] = self.ready.failed_on(job, task) | {node}
            again = lease.attempt + 1 < ATTEMPTS_ALLOWED
            if again:
                self.ready.again(job, task, lease.attempt + 1)
            else:
                self.failed.add((job, task))
            self.dispatch.verdicts.record_attempt("m", job, task, None, "no memory", self.now_ms)
            self.dispatch.reporting(job, task, node)
            self.take(self.dispatch.ended(job, task, lease.attempt + 1, again=again))
        else:
            self.done[job, task], self.done_ms[job, task] = name, self.now_ms
            self.dispatch.verdicts.record_attempt("m", job, task, node, "", self.now_ms)
            self.take(self.dispatch.completed(job, task, self.now_ms))
        self.poll(name)
        self.take(self.dispatch.wake(self.now_ms))


SPEEDS = st.lists(st.integers(20, 3_000), min_size=3, max_size=8)


@pytest.mark.slow
@settings(max_examples=examples(60), deadline=None, derandomize=True)
@given(SPEEDS, st.integers(1, 2), st.integers(1, 60), st.sets(st.integers(0, 59), max_size=6))
def test_two_bad_workers_lose_no_task_but_those_that_fail_everywhere(
    speeds: list[int], bad: int, tasks: int, poison: set[int]
) -> None:
    names = [f"w{number}" for number in range(len(speeds))]
    toil = Toil(dict(zip(names, speeds, strict=True)), set(names[:bad]), poison)
    toil.run("j", tasks)
    assert {task for _, task in toil.failed} == {task for task in poison if task < tasks}


@pytest.mark.slow
@settings(max_examples=examples(60), deadline=None, derandomize=True)
@given(SPEEDS, st.integers(3, 60))
def test_a_job_that_fails_everywhere_leaves_every_worker_in_service(speeds: list[int], tasks: int) -> None:
    toil = Toil({f"w{number}": speed for number, speed in enumerate(speeds)}, poison=set(range(tasks)))
    toil.run("bad", tasks)
    assert len(toil.failed) == tasks
    toil.poison.clear()
    assert toil.dispatch.verdicts.excluded() == []
    toil.run("good", 10 * len(speeds))
    assert len({name for (job, _), name in toil.done.items() if job == "good"}) > 1


@pytest.mark.slow
def test_a_bad_worker_among_many_costs_few_attempts_and_no_time() -> None:
    speeds = {f"w{number}": 1_000 for number in range(10)}
    well = Toil(speeds).run("j", 900)
    toil = Toil(speeds, {"w0"})
    assert toil.run("j", 900) <= well * 10 / 9 + 2_000
    assert toil.fails["w0"] <= STRIKES + 5  # over 100 s, with pauses of 5, 10, 20 and 40 s


def test_workers_that_are_all_bad_go_on_and_the_last_good_one_does_everything() -> None:
    toil = Toil({"a": 10, "b": 10}, {"a", "b"})
    assert toil.run("j", 50) < 5_000
    assert len(toil.failed) == 50
    toil.bad.remove("b")
    toil.run("k", 50)
    assert {name for (job, _), name in toil.done.items() if job == "k"} == {"b"}


def test_a_worker_alone_that_lacks_memory_for_a_while_tries_again_after_the_other_tasks() -> None:
    toil = Toil({"a": 10}, {"a"}, mended_ms=300)
    toil.run("j", 20)
    assert toil.fails["a"] >= 20
    assert toil.failed == set()


def test_the_same_worker_tries_again_when_no_other_takes_the_task_for_long() -> None:
    toil = Toil({"a": 10, "b": 100_000}, {"a"}, mended_ms=1_000)
    toil.run("j", 2)
    assert toil.done == {("j", 0): "a", ("j", 1): "b"}
    assert PATIENCE_MS <= toil.done_ms["j", 0] <= PATIENCE_MS + 1_000


def test_the_last_attempt_is_for_another_worker_however_long_it_is_busy() -> None:
    toil = Toil({"a": 10, "b": 100_000, "c": 100_000}, {"a"})
    toil.run("j", 3)
    assert toil.failed == set()
    decided = " ".join(one.why for one in toil.dispatch.decisions.about("j"))
    assert "failed on a; its last attempt is for another worker, if one has the model" in decided


def test_a_task_that_failed_does_not_go_before_those_of_another_client_that_is_further_behind() -> None:
    toil = Toil({"a": 10, "b": 10, "c": 10}, poison=set(range(300)))
    toil.ready.set("anns", range(300))
    toil.dispatch.open(JobHead("anns", "m", "ann", 1, 1), old=False)
    toil.poison_of = "anns"
    assert toil.run("bobs", 60, client="bob") < 60 * 10 / 3 * 2 + 100
    assert len(toil.failed) < 60
