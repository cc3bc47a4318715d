# A simulated cluster of workers that have more models than memory: the real dispatcher and the real
# accounts of the workers' memory, on virtual time. Computing and loading take as long as the test
# declares.
from __future__ import annotations

import heapq
import itertools
import random
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.commands import FailAttempt
from idunno.scheduler.core.common.decisions import Decisions
from idunno.scheduler.core.common.messages import LoadedModel, Poll
from idunno.scheduler.core.dispatch.dispatch import Dispatch
from idunno.scheduler.core.dispatch.fairness import WEIGHT_ONE
from idunno.scheduler.core.dispatch.leases import Lease, Output, PollResult
from idunno.scheduler.core.dispatch.queues import JobHead
from idunno.worker.core.model_memory import Key, ModelMemory
from idunno.worker.core.task_stock import HELD_PER_SLOT, PREFETCH_TASKS
from tests.unit.scheduler.ready import Readies
from tests.unit.worker.core.support import end, serve, start

WAY_MS = 0.5
"""From node to node."""
TICK_MS = 500
PLENTY = 1 << 60
MB = 1_000_000


@dataclass(frozen=True)
class Model:
    name: str
    query_ms: float = 1.0
    load_ms: int = 100
    memory: int = 100 * MB
    weight: float = 1.0

    @property
    def key(self) -> Key:
        return self.name, 1


@dataclass
class Work:
    lease: Lease
    state: str = "model"  # it waits for the model, then for a slot, then it computes


class Worker:
    def __init__(self, world: Sharing, name: str, memory: int, slots: int, *, tells: bool) -> None:
        self.world, self.node, self.slots, self.tells = world, NodeId(name), slots, tells
        self.processes = slots  # tasks that compute at once: memory may allow fewer than it asks for
        self.slowness = 1.0  # how many times as long as declared its tasks take
        self.memory = ModelMemory(memory, strict=False)
        self.works: dict[tuple[str, int], Work] = {}
        self.loads: deque[tuple[Key, bool]] = deque()  # that wait for memory; True: it is loaded, and needs more
        self.offered = 0
        self.polls = self.heard = 0  # the number of the last poll, and of the one that the scheduler has
        self.boot, self.alive = 1, True
        self.busy_ms = self.loading_ms = 0.0
        self.loaded = 0  # how often a model was loaded
        for model in world.models.values():
            self.memory.hold(model.key, 0)

    # -- what the agent does -----------------------------------------------------------------------

    def poll(self) -> None:
        if not self.alive:
            return
        unfinished = len(self.works)
        self.offered = max(0, min(self.slots + PREFETCH_TASKS - unfinished, HELD_PER_SLOT * self.slots - unfinished))
        loaded = tuple(
            LoadedModel(
                *key,
                one.need,
                one.load_ms,
                round(self.world.models[key[0]].query_ms * self.slowness * 1000),
                is_gone=not one.is_loaded,
            )
            for key, one in self.memory.take_report()
        )
        polled = Poll(
            self.node,
            self.boot,
            self.offered,
            list(self.memory.models),
            [work.lease.held for work in self.works.values()],
            0,
            0,
            list(loaded) if self.tells else None,
            self.memory.limit,
            self.memory.room(PLENTY),
            has_spare=unfinished <= self.slots + PREFETCH_TASKS,
        )
        self.polls += 1
        self.world.later(WAY_MS, lambda number=self.polls: self._arrive(polled, number))

    def _arrive(self, polled: Poll, number: int) -> None:
        if self.alive:
            self.heard = number
            self.world.carry_out(self.world.dispatch.poll(polled, self.node, self.slots, int(self.world.now_ms)))

    def take(self, answer: PollResult, number: int) -> None:
        if not self.alive or number != self.polls:
            return  # the poll was cut, and the answer with it
        for held in answer.drop:
            work = self.works.pop((held.job, held.task), None)
            if work is not None and work.state != "model":
                self.memory.end((work.lease.head.model, 1), int(self.world.now_ms))
        for lease, _ in answer.leases:
            self.works[lease.head.job, lease.task] = Work(lease)
        self.look()
        self.poll()

    def look(self) -> None:
        """Go on with whatever can go on."""
        if not self.alive:
            return
        now_ms = int(self.world.now_ms)
        for work in self.works.values():
            key = (work.lease.head.model, 1)
            if work.state == "model" and self.memory.begin(key, now_ms):
                work.state = "slot"
            elif work.state == "model" and not self.memory.models[key].processes and (key, False) not in self.loads:
                self.loads.append((key, False))
        while self.loads:
            key, is_loaded = self.loads[0]
            step = self.memory.shrink(now_ms, PLENTY) if is_loaded else self.memory.make_room(key, now_ms, PLENTY)
            for other in step.unload if step is not None else ():
                end(self.memory, other, self.memory.models[other].processes)
            self.memory.drain(step.drain if step else (), instead_of=list(self.memory.resident))
            if step is None or step.can_load:
                self.loads.popleft()
                if not is_loaded:
                    self._load(key)
            elif not step.unload:
                if step.again_ms is not None:
                    self.world.later(step.again_ms - self.world.now_ms, self.look)
                break
        for work in self.works.values():
            if work.state == "slot" and sum(one.state == "computing" for one in self.works.values()) < self.processes:
                work.state = "computing"
                self._compute(work)

    def _load(self, key: Key) -> None:
        model = self.world.models[key[0]]
        start(self.memory, key)
        self.loaded += 1
        load_ms = round(model.load_ms * self.world.noise())
        self.loading_ms += load_ms

        def loaded() -> None:
            self.memory.record_need(key, model.memory)
            serve(self.memory, key, int(self.world.now_ms), load_ms)
            self.loads.append((key, True))
            self.look()

        self.world.later(load_ms, loaded)

    def _compute(self, work: Work) -> None:
        query_ms = self.world.models[work.lease.head.model].query_ms
        took_ms = query_ms * work.lease.queries * self.slowness * self.world.noise()
        self.busy_ms += took_ms

        def done() -> None:
            if not self.alive or self.works.get((work.lease.head.job, work.lease.task)) is not work:
                return
            self.memory.end((work.lease.head.model, 1), int(self.world.now_ms))
            work.state = "over"
            del self.works[work.lease.head.job, work.lease.task]
            self.world.later(WAY_MS, lambda: self.world.completed(work.lease))
            self.look()
            if self.offered == 0:
                self.poll()

        self.world.later(took_ms, done)


@dataclass
class Sharing:
    """`answered`: how many queries of each model were answered in each tenth of a second."""

    models: dict[str, Model]
    noise: Callable[[], float] = lambda: 1.0  # the factor by which the next task or load is off
    now_ms: float = 0.0
    answered: dict[str, Counter[int]] = field(default_factory=dict)
    times_answered: Counter[tuple[str, int]] = field(default_factory=Counter)

    def __post_init__(self) -> None:
        self.ready = Readies()
        self.dispatch = Dispatch(0, [], Decisions(), self.ready)
        self.workers: dict[NodeId, Worker] = {}
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self.again_ms = 0
        self._numbers = itertools.count()
        self._orders = itertools.count()
        self.left: dict[str, int] = {}  # tasks of each job that are not answered
        self.done: Callable[[str], None] = lambda job: None  # called when a job has ended
        for model in self.models.values():
            self.dispatch.queues.set_weight(model.name, round(model.weight * WEIGHT_ONE))
            self.answered[model.name] = Counter()
        self.later(TICK_MS, self._tick)

    def add_worker(self, name: str, memory: int, slots: int = 1, *, tells: bool = True) -> Worker:
        worker = self.workers[NodeId(name)] = Worker(self, name, memory, slots, tells=tells)
        worker.poll()
        return worker

    def kill(self, worker: Worker) -> None:
        worker.alive = False
        del self.workers[worker.node]
        self.carry_out(self.dispatch.lost(worker.node, f"worker {worker.node} is dead"))

    def submit(self, job: str, model: str, tasks: int, queries: int, client: str = "ann") -> None:
        self.left[job] = tasks
        self.ready.set(job, range(tasks))
        self.dispatch.open(JobHead(job, model, client, next(self._orders), queries), old=False)
        self.carry_out(self.dispatch.wake(int(self.now_ms)))

    def later(self, after_ms: float, what: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now_ms + max(0.0, after_ms), next(self._numbers), what))

    def run(self, until_ms: float) -> None:
        while self._events[0][0] <= until_ms:
            self.now_ms, _, what = heapq.heappop(self._events)
            what()
        self.now_ms = until_ms

    def carry_out(self, outputs: list[Output]) -> None:
        again_ms = self.dispatch.switching.again_ms
        if again_ms is not None and again_ms > self.again_ms:
            self.again_ms = again_ms
            self.later(again_ms - self.now_ms, lambda: self.carry_out(self.dispatch.wake(int(self.now_ms))))
        for output in outputs:
            if isinstance(output, FailAttempt):
                self.later(1.0, lambda end=output: self._ended(end))
            elif output.node in self.workers:
                worker = self.workers[output.node]
                self.later(WAY_MS, lambda to=worker, answer=output, number=worker.heard: to.take(answer, number))

    def completed(self, lease: Lease) -> None:
        job, task = lease.head.job, lease.task
        if self.ready.attempts(job, task) < 0:
            return  # another worker was faster
        self.ready.over(job, task)
        self.times_answered[job, task] += 1
        self.answered[lease.head.model][int(self.now_ms // 100)] += lease.queries
        self.carry_out(self.dispatch.completed(job, task, int(self.now_ms)))
        self.left[job] -= 1
        if not self.left[job]:
            self.carry_out(self.dispatch.close(job))
            self.done(job)

    def _ended(self, end: FailAttempt) -> None:
        if (end.job, end.task) in self.times_answered:
            return  # its report was on the way
        self.ready.over(end.job, end.task)
        self.ready.again(end.job, end.task, end.attempt + 1)
        self.carry_out(self.dispatch.ended(end.job, end.task, end.attempt + 1, again=True))
        self.carry_out(self.dispatch.wake(int(self.now_ms)))

    def _tick(self) -> None:
        now_ms = int(self.now_ms)
        self.carry_out(self.dispatch.tick(now_ms))
        self.carry_out(self.dispatch.wake(now_ms))
        self.later(TICK_MS, self._tick)

    # -- what came out -----------------------------------------------------------------------------

    def rates(self, from_ms: int, to_ms: int) -> dict[str, float]:
        """Queries per second and weight of each model."""
        window = range(from_ms // 100, to_ms // 100)
        return {
            name: sum(counts[at] for at in window) * 1000 / (to_ms - from_ms) / self.models[name].weight
            for name, counts in self.answered.items()
        }


def task_queries(model: Model, task_ms: float = 100.0) -> int:
    return max(1, int(task_ms / model.query_ms))


def some_models(rng: random.Random, count: int, *, spread: float = 50.0) -> dict[str, Model]:
    """Models whose queries cost up to `spread` times as much as those of others."""
    made = {}
    for name in "abcdefghijklmnopqrstuvwxyz"[:count]:
        made[name] = Model(
            name,
            query_ms=0.2 * spread ** rng.random(),
            load_ms=rng.choice((20, 50, 100, 300)),
            memory=rng.choice((100, 200, 400)) * MB,
            weight=rng.choice((1.0, 1.0, 2.0)),
        )
    return made
