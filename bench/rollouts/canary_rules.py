"""How often a canary's rule decides wrongly, and how soon it decides, in seeded simulations.

    python -m bench rollouts canary_rules [RUNS] [NAME]

The rule is looked at after each of 200 rounds. A canary exactly at its limit is the worst case:
every decision on it is counted as wrong. A round has 50 requests, or 100 labelled rows of the
canary and 900 of the stable version. Latencies and the errors of a regression are log-normal.
"""

from __future__ import annotations

import statistics
import sys

from idunno.features.canary.core.rules import parse
from tests.unit.features.canary.trials import decide, labels, requests

ROUNDS = 200
CASES = [
    ("errors=1%", "equal, 20 % bad requests", requests(invalid=0.2)),
    ("errors=1%", "both fail 2 % at random", requests(0.02, 0.02)),
    ("errors=1%", "at the limit", requests(0.01)),
    ("errors=1%", "fails 3 %", requests(0.03)),
    ("errors=1%", "fails all", requests(1.0)),
    ("latency=50%", "equal", requests()),
    ("latency=50%", "equal, stalls in 2 % of the rounds", requests(stalls=0.02)),
    ("latency=50%", "at the limit", requests(slower=1.52)),  # with the 5 ms
    ("latency=50%", "twice as slow", requests(slower=2)),
    ("latency=50%", "a tenth is ten times as slow", requests(tail=0.1)),
    ("accuracy=2%", "both 90 %", labels("classification", 0.10, 0.10)),
    ("accuracy=2%", "at the limit", labels("classification", 0.12, 0.10)),
    ("accuracy=2%", "85 % against 90 %", labels("classification", 0.15, 0.10)),
    ("accuracy=10%", "equal MAE", labels("regression", 1.0, 1.0)),
    ("accuracy=10%", "at the limit", labels("regression", 1.1, 1.0)),
    ("accuracy=10%", "MAE 30 % higher", labels("regression", 1.3, 1.0)),
]


def main(runs: str = "1000", name: str = "") -> None:
    print("| Rule | Canary | Promoted | Rolled back | Median rounds |\n| --- | --- | --- | --- | --- |")
    for text, what, traffic in (case for case in CASES if name in case[0]):
        ends = [decide(parse(f"{text},time=0"), traffic, seed, ROUNDS) for seed in range(int(runs))]
        shares = (100 * sum(state == one for state, _ in ends) / len(ends) for one in ("promoted", "rolled back"))
        rounds = statistics.median(number for _, number in ends)
        cells = f"`{text}`", what, *(f"{share:.1f} %" for share in shares), f"{rounds:.0f}" if rounds < ROUNDS else ""
        print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
