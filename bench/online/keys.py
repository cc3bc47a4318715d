"""Requests per second with a limited key against an ordinary one, in alternating runs.

    python -m bench online keys [--rounds 30] [--connections 64] [--keys-optional] [--port N]

Both keys have a rate limit above saturation. The address is on loopback and requires keys, so both
pass all checks, and no TLS hides the difference. A second ordinary key shows the noise.
"""

from __future__ import annotations

import argparse
import statistics

from bench.support.online_load import DIGITS, PATH, HttpCluster, Target, in_turn, median

KEYS = {
    "limited": "--allow predict --model churn --model shop-* --model digits --expires 90d",
    "ordinary": "",
    "ordinary again": "",
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=30)
    parser.add_argument("--connections", type=int, default=64)
    parser.add_argument("--port", type=int, default=27_500)
    parser.add_argument("--keys-optional", action="store_true", help="as on loopback by default")
    options = parser.parse_args()
    cluster = HttpCluster(1, options.port)
    cluster.configure(http=cluster.address("n1"), http_require_keys=not options.keys_optional)
    with cluster:
        cluster.json("deploy", "digits", str(DIGITS))
        targets = []
        for limits in KEYS.values():
            key = cluster.json("token", "new", "--http", "shop", "--rate", "1000000", *limits.split())["token"]
            headers = {"Content-Type": "application/json", "Authorization": f"Bearer {key}"}
            targets.append(Target(f"http://{cluster.address('n1')}{PATH}", cluster.pid("n1"), headers=headers))
        in_turn(targets, options.connections, 1)  # warms up
        runs = dict(zip(KEYS, in_turn(targets, options.connections, options.rounds), strict=True))
    for name, bursts in runs.items():
        ratios = [own.per_s / other.per_s for own, other in zip(bursts, runs["ordinary"], strict=True)]
        typical = median(bursts)
        print(
            f"{name:15}{typical.per_s:9,.0f} requests/s {typical.cpu_us:6.1f} us of CPU each "
            f"{statistics.median(ratios) - 1:+7.1%} (median of the rounds)"
        )


if __name__ == "__main__":
    main()
