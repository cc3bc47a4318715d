"""Run many worlds: `python -m tests.simulation.secondaries FIRST_SEED END_SEED`."""

import sys
from collections import Counter

from tests.simulation.secondaries.world import Violation, run_world


def main(first: int, end: int) -> int:
    totals, failures = Counter(), 0
    for seed in range(first, end):
        try:
            world = run_world(seed)
        except Violation as violation:
            failures += 1
            sys.stdout.write(f"seed {seed}: {violation}\n")
        else:
            promotions = len(world.log.record.promoted_epochs)
            totals.update(faults=world.faults.total(), promotions=promotions, writes=len(world.clients.acknowledged))
    sys.stdout.write(f"{end - first} worlds, {failures} failed; {dict(totals)}\n")
    return bool(failures)


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), int(sys.argv[2])))
