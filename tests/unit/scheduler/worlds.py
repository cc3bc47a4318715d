"""Searches simulated clusters for unfair shares, idle workers, and placement that goes to and fro.

    python -m tests.unit.scheduler.worlds [WORLDS=500 | FIRST-LAST] [KIND ...]

changes   models that fit together: jobs arrive, first estimates of costs are wrong, a worker dies
turns     models that take turns in memory
requests  processes and workers follow requests whose load changes
"""

from __future__ import annotations

import random
import sys

from idunno.scheduler.core.dispatch.task_size import Cost, best_queries
from tests.unit.scheduler import asking
from tests.unit.scheduler.sharing import MB, Sharing, some_models, task_queries

WINDOW_MS = 10_000
SPREAD = 0.2
TASK_MS = 60.0


def unfair(world: Sharing, sizes: dict[str, int], from_ms: int, to_ms: int, allowed: float = SPREAD) -> list[str]:
    """The windows in which the rates of these models were further apart than allowed. `sizes`: the
    queries of each one's tasks. A task counts when it ends, so a window may have one more or
    less."""
    found = []
    tasks = {name: size / world.models[name].weight * 1000 / WINDOW_MS for name, size in sizes.items()}
    for at_ms in range(from_ms, to_ms - WINDOW_MS + 1, 1_000):
        rates = world.rates(at_ms, at_ms + WINDOW_MS)
        least = min(tasks, key=lambda name: rates[name] + tasks[name])
        most = max(tasks, key=lambda name: rates[name] - tasks[name])
        if rates[least] + tasks[least] < (1 - allowed) * (rates[most] - tasks[most]):
            found.append(f"{least} gets {rates[least]:.0f}/s and {most} {rates[most]:.0f}/s from {at_ms} ms on")
    return found


def changes(seed: int, *, exact: bool = False) -> list[str]:
    """`exact`: a window may not be off by a task."""
    rng = random.Random(seed)
    world = Sharing(some_models(rng, rng.randint(2, 4)))
    workers = [world.add_worker(f"n{number}", 10_000 * MB) for number in range(rng.randint(2, 5))]
    sizes, found = {}, []
    *first, last = rng.sample(list(world.models.values()), len(world.models))

    def submit(model) -> None:
        size = best_queries(Cost(round(model.query_ms * 1000 * 3 ** rng.uniform(-1, 1))))
        sizes[model.name] = 0 if exact else size
        world.submit(f"job-{model.name}", model.name, 10_000, size)

    for model in first:
        submit(model)
    for change in rng.sample([lambda: submit(last), lambda: world.kill(workers[0])], 2):
        world.run(world.now_ms + rng.randint(0, 2_000))
        change()
        began_ms = int(world.now_ms)
        world.run(began_ms + 2 * WINDOW_MS + 3_000)
        found += unfair(world, sizes, began_ms + WINDOW_MS, int(world.now_ms))
    found += [f"{one.node} loaded {one.loaded} models" for one in workers if one.loaded > len(world.models)]
    found += [f"{one.node} idled" for one in workers[1:] if one.busy_ms + one.loading_ms < 0.97 * world.now_ms]
    return found + [f"{task} was answered twice" for task, times in world.times_answered.items() if times > 1]


def turns(seed: int) -> list[str]:
    rng = random.Random(seed)
    world = Sharing(some_models(rng, rng.randint(2, 5)))
    needs = [1.15 * model.memory for model in world.models.values()]
    memory = int(rng.uniform(max(needs), 0.9 * sum(needs))) + 1
    workers = [world.add_worker(f"n{number}", memory) for number in range(rng.randint(1, 4))]
    sizes = {name: task_queries(model, TASK_MS) for name, model in world.models.items()}
    for name, size in sizes.items():
        world.submit(f"job-{name}", name, 10_000, size)
    world.run(35_000)
    # A model may be a round of turns ahead: each stays for ten times as long as it loads.
    round_ms = sum(11 * model.load_ms for model in world.models.values()) / len(workers)
    found = unfair(world, sizes, 15_000, 35_000, SPREAD + round_ms / WINDOW_MS)
    for worker in workers:
        if worker.busy_ms + worker.loading_ms < 0.97 * world.now_ms:
            found.append(f"{worker.node} idled for {world.now_ms - worker.busy_ms - worker.loading_ms:.0f} ms")
        if worker.loading_ms > 0.15 * world.now_ms:
            found.append(f"{worker.node} spent {worker.loading_ms:.0f} ms on {worker.loaded} loads")
    return found


def main(count: str = "500", *asked: str) -> int:
    kinds = {"changes": changes, "turns": turns, "requests": asking.complaints}
    first, _, last = count.rpartition("-")
    failed, seeds = 0, range(int(first), int(last) + 1) if first else range(int(last))
    for kind in asked or kinds:
        wrong = {seed: found for seed in seeds if (found := kinds[kind](seed))}
        for seed, found in wrong.items():
            sys.stdout.write(f"{kind} {seed}: {found[0]} ({len(found)} complaints)\n")
        sys.stdout.write(f"{kind}: {len(wrong)} of {len(seeds)} worlds went wrong\n")
        failed += len(wrong)
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
