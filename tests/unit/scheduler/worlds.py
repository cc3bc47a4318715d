"""Searches simulated clusters for unfair shares, idle workers, and placement that goes to and fro.

    python -m tests.unit.scheduler.worlds [WORLDS=500 | FIRST-LAST] [KIND ...]

changes   models that fit together: jobs arrive, first estimates of costs are wrong, a worker dies
turns     models that take turns in memory
minutes   two models that load within a second, on workers with memory for one: every minute is fair
slow      the same with loads of up to 10 s, and the longer window that the manual gives
requests  processes and workers follow requests whose load changes
"""

from __future__ import annotations

import random
import sys

from idunno.jobs.cost import Cost
from idunno.scheduler.core.dispatch.task_size import best_queries
from tests.unit.scheduler import asking
from tests.unit.scheduler.sharing import MB, Model, Sharing, some_models, task_queries

WINDOW_MS = 10_000
SPREAD = 0.2
TASK_MS = 60.0
LOST_MAX = 1 / 3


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


def two_models(seed: int, loads_ms: tuple[int, int]) -> Sharing:
    """Workers with memory for one of two models, whose load times are in this range. Both have a
    long job. A row of one costs up to 50 times as much as one of the other."""
    rng = random.Random(seed)
    query_ms = 0.05 * 20 ** rng.random()
    costs_ms = rng.sample([query_ms, query_ms * 50 ** rng.random()], 2)
    models = {name: Model(name, cost_ms, rng.randint(*loads_ms)) for name, cost_ms in zip("ab", costs_ms, strict=True)}
    world = Sharing(models, noise=lambda: rng.uniform(0.7, 1.3))
    for number in range(rng.choice((1, 1, 2, 3, 4, 8))):
        worker = world.add_worker(f"n{number}", 150 * MB, slots=rng.choice((1, 1, 2, 4)))
        worker.processes, worker.slowness = 1, rng.uniform(0.7, 1.5)
    for model in models.values():
        world.run(world.now_ms + rng.choice((0, rng.randint(0, 15_000))))
        world.submit(f"plan-{model.name}", model.name, 1, 1)
        while world.left[f"plan-{model.name}"]:
            world.run(world.now_ms + 10)
        world.submit(f"job-{model.name}", model.name, 100_000, best_queries(Cost(round(model.query_ms * 1000))))
    world.run(world.now_ms + 3_000)  # tasks that were leased before the second job still complete
    return world


def worst_spread(world: Sharing, window_ms: int) -> float:
    """Run for the length of two windows, and return the largest spread of any in that time."""
    began_ms = int(world.now_ms)
    world.run(began_ms + 2 * window_ms)
    starts_ms = range(began_ms, int(world.now_ms) - window_ms, window_ms // 200)
    rates = (world.rates(at_ms, at_ms + window_ms).values() for at_ms in starts_ms)
    return max(1 - min(both) / max(both) for both in rates)


def two_take_turns(world: Sharing, window_ms: int) -> list[str]:
    workers, began_ms = world.workers.values(), world.now_ms
    before_ms = sum(worker.busy_ms for worker in workers)
    spread = worst_spread(world, window_ms)
    found = [f"rates are {spread:.0%} apart over {window_ms} ms"] if spread > SPREAD else []
    lost = 1 - (sum(worker.busy_ms for worker in workers) - before_ms) / len(workers) / (world.now_ms - began_ms)
    return found + ([f"workers computed nothing for {lost:.0%} of the time"] if lost > LOST_MAX else [])


def minutes(seed: int) -> list[str]:
    return two_take_turns(two_models(seed, (20, 1_000)), 60_000)


def slow(seed: int) -> list[str]:
    world = two_models(seed, (1_000, 10_000))
    return two_take_turns(world, 30 * sum(model.load_ms for model in world.models.values()))


def main(count: str = "500", *asked: str) -> int:
    kinds = {"changes": changes, "turns": turns, "minutes": minutes, "slow": slow, "requests": asking.complaints}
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
