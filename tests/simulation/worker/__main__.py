"""`python -m tests.simulation.worker FIRST LAST [CHECK]` lists the seeds at which each check fails.

With a check's name, or the start of it, it also prints the story of each of its failures.
"""

import logging
import sys
from collections import defaultdict

from tests.simulation.worker.scenario import failures_of


def main(first, last, shown=None):
    logging.getLogger("idunno").addHandler(logging.NullHandler())
    failed_seeds = defaultdict(list)
    for seed in range(int(first), int(last) + 1):
        for check, story in failures_of(seed).items():
            failed_seeds[check].append(seed)
            if shown is not None and check.startswith(shown):
                sys.stdout.write(f"{story}\n\n")
    for check, seeds in sorted(failed_seeds.items()):
        sys.stdout.write(f"{check}: {len(seeds)}, such as {seeds[:8]}\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
