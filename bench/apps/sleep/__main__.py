"""Apps that sleep or take turns: their idle cost, their first response, a crowd, and churn.

    python -m bench apps sleep idle [--apps 50] [--seconds 20]
    python -m bench apps sleep first-response [--rounds 7]
    python -m bench apps sleep crowd [--load-seconds 60]
    python -m bench apps sleep churn [--minutes 10] [--seed 1] [--node-mb N]

| Name | Measures | Target |
| --- | --- | --- |
| idle | processes and CPU time of a node whose apps sleep | none; twice that without apps |
| first-response | a sleeping container with scikit-learn, against `podman run` | 1.3 |
| crowd | 100 requests at once, through three nodes, to a slow load | one load, no failure |
| churn | random requests and deploys, for 12 apps with memory for four | no failure, no kill |

The first two need what `scripts/test --containers` installs, and their first run builds an image.
Each also takes --port N, the first of 6, and exits with 1 if it misses its target. Each module's
docstring has its method.
"""

from __future__ import annotations

import argparse
import compileall
import signal
import sys

from bench.apps.sleep import churn, crowd, first_response, idle
from bench.support.online_load import ROOT


def make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    names = parser.add_subparsers(required=True)

    def add(name: str, measure: object) -> argparse.ArgumentParser:
        one = names.add_parser(name)
        one.set_defaults(measure=measure)
        one.add_argument("--port", type=int, default=27_900)
        return one

    of_idle = add("idle", idle.measure)
    of_idle.add_argument("--apps", type=int, default=50)
    of_idle.add_argument("--seconds", type=float, default=20)
    add("first-response", first_response.measure).add_argument("--rounds", type=int, default=7)
    add("crowd", crowd.measure).add_argument("--load-seconds", type=float, default=60)
    of_churn = add("churn", churn.measure)
    of_churn.add_argument("--minutes", type=float, default=10)
    of_churn.add_argument("--seed", type=int, default=1)
    of_churn.add_argument("--node-mb", type=int, default=churn.NODE_MB, help="the limit of the node's control group")
    return parser


def main() -> None:
    options = vars(make_parser().parse_args())
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # what was started is ended all the same
    compileall.compile_dir(ROOT / "idunno", quiet=1)  # as an installation does
    holds = options.pop("measure")(**options)
    print("the target holds" if holds else "the target is missed")
    sys.exit(not holds)


if __name__ == "__main__":
    main()
