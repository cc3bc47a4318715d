"""The gateway at the domain: slow readers, slow uploads, pages in Chromium, and small requests.

    python -m bench apps edge readers [--readers N ...]
    python -m bench apps edge uploads [--rounds 5]
    python -m bench apps edge tabs
    python -m bench apps edge first-load
    python -m bench apps edge small --against CHECKOUT [--rounds 5]

| Name | Measures | Needs |
| --- | --- | --- |
| readers | how much the gateway and the app grow with slow readers of 8 MB, beside Caddy | caddy |
| uploads | another model's p99 beside 50 slow uploads, against none | |
| tabs | how many tabs of a Gradio chat work, of 20 | Chromium, Podman |
| first-load | the bytes of a Streamlit page, with a cold cache and a warm one | Chromium, Podman |
| small | small requests over HTTP/1.1, plain and TLS, against another release | wrk |

`scripts/test --containers` installs Podman. The first run with it builds an image, for minutes.
Each also takes --port N, the first of 16, and --checkout FOLDER, to measure another release's
source with this environment's packages. Each module's docstring has its method.
"""

from __future__ import annotations

import argparse
import signal
import sys
from pathlib import Path

from bench.apps.edge import first_load, readers, small, tabs, uploads
from bench.support.online_load import ROOT


def checkout(folder: str) -> Path:
    if not Path(folder, "idunno").is_dir():
        raise argparse.ArgumentTypeError(f"{folder} has no folder idunno/")
    return Path(folder).resolve()


def make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    names = parser.add_subparsers(required=True)

    def add(name: str, measure: object) -> argparse.ArgumentParser:
        one = names.add_parser(name)
        one.set_defaults(measure=measure)
        one.add_argument("--checkout", type=checkout, default=ROOT)
        one.add_argument("--port", type=int, default=27_800)
        return one

    add("readers", readers.measure).add_argument("--readers", type=int, nargs="+", default=[100, 1000])
    add("uploads", uploads.measure).add_argument("--rounds", type=int, default=5)
    add("tabs", tabs.measure)
    add("first-load", first_load.measure)
    of_small = add("small", small.measure)
    of_small.add_argument("--against", type=checkout, required=True)
    of_small.add_argument("--rounds", type=int, default=5)
    return parser


def main() -> None:
    options = vars(make_parser().parse_args())
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # what was started is ended all the same
    options.pop("measure")(**options)


if __name__ == "__main__":
    main()
