# A simulated cluster that answers requests: the real placement and the real figures, on virtual
# time. Requests are a fluid, which spreads over all processes of a model as the gateways spread it.
from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass, field

from idunno.base.ids import NodeId
from idunno.scheduler.core.common.messages import Demand
from idunno.scheduler.core.placement import placement
from idunno.scheduler.core.placement.demand import RecentDemand
from idunno.scheduler.core.placement.placement import Keep, State, Version, Worker

MB = 1_000_000
WINDOW_MS, PHASE_MS = 10_000, 150_000


@dataclass
class Asked:
    name: str
    query_ms: float = 10.0
    cores: float = 0.0  # that its requests need
    need: int = 100 * MB
    load_ms: int = 300
    weight: float = 1.0
    least: int = 0
    work_s: float = 0.0
    kept: dict[NodeId, int] = field(default_factory=dict)
    changed_ms: int | None = None
    yielded_ms: dict[NodeId, int] = field(default_factory=dict)
    answered: float = 1.0  # the share of its requests, in the last second

    @property
    def key(self):
        return self.name, 1


@dataclass
class Asking:
    workers: dict[NodeId, Worker]
    models: dict[str, Asked]
    rng: random.Random = field(default_factory=lambda: random.Random(0))
    now_ms: int = 0
    began_ms: int = 0
    demand: RecentDemand = field(default_factory=RecentDemand)
    changes: list[tuple[int, str, NodeId, int]] = field(default_factory=list)  # when, model, where, by how many
    lacks: list[str] = field(default_factory=list)

    def run(self, until_ms: int) -> None:
        while self.now_ms < until_ms:
            self.now_ms += 1_000
            for model in self.models.values():
                self._ask(model)
            uses = self.demand.uses(self.now_ms)
            versions = [
                Version(
                    key=one.key,
                    holders=set(self.workers),
                    need=one.need,
                    load_ms=one.load_ms,
                    weight=one.weight,
                    workers_min=one.least,
                    work_s=one.work_s,
                    use=uses.get(one.key, {}),
                    kept=dict(one.kept),
                    changed_ms=one.changed_ms,
                    yielded_ms=one.yielded_ms,
                )
                for one in self.models.values()
            ]
            for change in placement.place(State(self.workers, versions, self.began_ms), self.now_ms):
                if not isinstance(change, Keep):
                    self.lacks.append(change.why)
                    continue
                model = self.models[change.key[0]]
                more = change.processes - model.kept.pop(change.node, 0)
                self.changes.append((self.now_ms, model.name, change.node, more))
                model.changed_ms = self.now_ms
                if change.yields:
                    model.yielded_ms[change.node] = self.now_ms
                if change.processes:
                    model.kept[change.node] = change.processes

    def kill(self, node: NodeId) -> None:
        del self.workers[node]
        for model in self.models.values():
            model.kept.pop(node, None)

    def room(self, node: NodeId) -> int:
        return self.workers[node].memory - sum(one.need * one.kept.get(node, 0) for one in self.models.values())

    def _ask(self, model: Asked) -> None:
        model.answered = 1.0
        if not model.cores:
            return
        processes = model.kept or {min(self.workers): 1}  # a request loads it where nobody keeps it
        load = model.cores * self.rng.uniform(0.9, 1.1) / sum(processes.values())
        model.answered = min(1.0, 1 / load)
        for node, count in processes.items():
            rows = max(1, round(min(1.0, load) * count * 1000 / model.query_ms))
            wait_ms = model.query_ms * load / (1 - load) / count if load < 0.99 else 1_000
            computed, slots = [(round(model.query_ms * 1000), rows)], self.workers[node].slots
            demand = Demand(*model.key, computed, round(wait_ms * 1000 * rows), processes_max=slots)
            self.demand.record(node, [demand], self.now_ms)


def workers(count: int, slots: int, memory: int) -> dict[NodeId, Worker]:
    return {NodeId(f"n{number}"): Worker(f"n{number}", slots, memory) for number in range(count)}


def complaints(seed: int) -> list[str]:
    """What went wrong in a world whose load changes three times, and in which a worker dies."""
    rng = random.Random(seed)
    slots, memory = rng.choice((1, 2, 8, 16)), rng.choice((450, 1_000, 100_000)) * MB
    world = Asking(workers(rng.randint(2, 6), slots, memory), {}, rng)
    for name in "abcd"[: rng.randint(1, 4)]:
        world.models[name] = Asked(
            name,
            query_ms=50 ** rng.random(),
            need=rng.choice((100, 200, 400)) * MB,
            load_ms=rng.choice((50, 300, 2_000)),
            weight=rng.choice((1.0, 1.0, 2.0)),
            least=rng.choice((0, 0, 1)),
        )
    found = []
    for phase in range(4):
        if phase == 2:
            world.kill(rng.choice(sorted(world.workers)))
        cores = len(world.workers) * slots / len(world.models)
        for model in world.models.values():
            model.cores = rng.choice((0.0, 0.05, 0.3, 0.6, 2.0)) * cores if phase < 3 else 0.0
            model.work_s = rng.choice((0.0, 0.0, 100.0)) if phase < 3 else 0.0
        began_ms = world.now_ms
        world.run(began_ms + PHASE_MS * (1 if phase < 3 else 2))
        found += [f"phase {phase}: {one}" for one in _wrong(world, began_ms, is_roomy=memory > 10_000 * MB)]
    return found


def _wrong(world: Asking, since_ms: int, *, is_roomy: bool) -> list[str]:
    """What is wrong after a time of constant load."""
    found = [f"{node} keeps more than fits" for node in world.workers if world.room(node) < 0]
    last: dict[tuple[str, NodeId], tuple[int, int]] = {}
    reversals = Counter[tuple[str, NodeId]]()
    for at_ms, name, node, more in (one for one in world.changes if one[0] > since_ms + 3_000):
        before_ms, before = last.get((name, node), (0, 0))
        reversals[name, node] += before * more < 0
        if before * more < 0 and (at_ms - before_ms < WINDOW_MS or reversals[name, node] > 1):
            found.append(f"{name} goes to and fro on {node} at {at_ms} ms")
        last[name, node] = at_ms, more
    slots = sum(worker.slots for worker in world.workers.values())
    for model in world.models.values():
        if is_roomy and sum(one.cores for one in world.models.values()) <= 0.7 * slots and model.answered < 1:
            found.append(f"{model.name} answers {model.answered:.0%} with {model.kept}")
        if not any(one.cores for one in world.models.values()) and sum(model.kept.values()) > model.least:
            found.append(f"{model.name} is idle and has {model.kept}")
    return found
