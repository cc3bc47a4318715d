"""Jobs on 100 simulated workers of 8 processes.

    python -m bench cluster simulated_workers [--workers 100] [--slots 8] [--seconds 30 120]

The scheduler, the ledger and the workers' agents are the real ones, in virtual time; the costs are
in tests/simulation/scale/fleet.py. "Busy" counts from the submit to the last result, with planning
and the start of processes.
"""

from __future__ import annotations

import argparse
import asyncio

from tests.simulation.scale.fleet import Model, fleet_of
from tests.support import loops

SETTLED_S = 20
"""The job that is planned first takes all slots, for the length of one task."""


async def measure(workers: int, slots: int, seconds: int, row_costs: list[float]) -> None:
    async with fleet_of(workers, slots) as fleet:
        for number, row_s in enumerate(row_costs):
            await fleet.deploy(f"m{number}", Model(row_s))
        rows, began_s, fleet.leader_s = round(workers * slots * seconds / sum(row_costs)), fleet.now_s(), 0.0
        times_s = await asyncio.gather(*(fleet.infer(model, rows) for model in fleet.models))
        took_s = max(times_s)
        spreads = [fleet.spread(began_s + at) for at in range(SETTLED_S, int(min(times_s)) - 20)]
        print(
            f"{seconds} s for each process, rows of {' and '.join(f'{1000 * one:g}' for one in row_costs)} ms: "
            f"{seconds / took_s:.0%} busy, {len(fleet.done) / took_s:.0f} tasks/s, the leader at "
            f"{fleet.leader_s / took_s:.2f} of a core"
        )
        if len(row_costs) > 1 and spreads:
            print(f"    rates at most {max(spreads):.0%} apart over any 10 s, while both have tasks queued")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", type=int, default=100)
    parser.add_argument("--slots", type=int, default=8)
    parser.add_argument("--seconds", type=int, nargs="+", default=[30, 120])
    options = parser.parse_args()
    for seconds in options.seconds:
        for row_costs in ([0.01], [0.01, 0.05]):
            loops.run(measure(options.workers, options.slots, seconds, row_costs), "virtual")


if __name__ == "__main__":
    main()
