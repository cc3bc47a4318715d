"""Tries every fault at every step of a dataset job, or replays one case."""

from __future__ import annotations

import argparse
import sys

from tests.simulation.datasets.trials import FAULTS, Case, all_cases, try_case


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.datasets", description=__doc__)
    parser.add_argument("--fault", choices=FAULTS, action="append")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--worlds", type=int, help="only a sample of this size")
    parser.add_argument("--case", nargs=5, metavar=tuple(map(str.upper, Case._fields)))
    args = parser.parse_args()
    cases = [Case(*args.case[:-1], int(args.case[-1]))] if args.case else all_cases(args.fault or FAULTS, args.seed)
    chosen, failed = cases[: args.worlds], 0
    for number, case in enumerate(chosen, 1):
        try:
            try_case(case)
        except AssertionError as error:
            failed += 1
            print(*str(error).splitlines()[: None if args.case else 2], sep="\n", flush=True)  # noqa: T201
        if number % 100 == 0 or number == len(chosen):
            print(f"{number} of {len(cases)} cases tried, {failed} failed", flush=True)  # noqa: T201
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
