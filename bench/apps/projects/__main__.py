"""Other people's web apps on one node, each against its own tuned server, at 16 connections.

    python -m bench apps projects [LIST] [--folders DIR] [--keep DIR] [--only NAME ...] [--plain]
                                  [--rounds 4] [--seconds 1] [--warm-up 6] [--port P] [--check]

LIST is a TOML file such as public.toml beside this file; listing.py has its fields. The projects
are in `--folders`, by default beside the list. Without a list, examples/churn-api is measured.

The peer is uvicorn with uvloop and httptools, or gunicorn. It has the same package versions, a
worker for each core, one thread for numerical libraries, and no access log. The app is alone on the
node. Both get the same warm-up, and then bursts in alternating order. A ratio is the median of the
pairs. The responses must agree afterwards, numbers to six digits. A project takes about 25 s.

Each of the peer's workers has its own port and an equal share of the connections, as behind a load
balancer that costs nothing. The deploy declares the route, or the app would have only one process.

--keep    keeps the environments and the node there, so that packages are installed once.
--plain   measures each project again with `accelerate = false`.
--check   only starts each project, and compares the responses.
"""

from __future__ import annotations

import argparse
import math
import re
import statistics
import sys
import tempfile
import urllib.request
from pathlib import Path
from typing import NamedTuple

from bench.apps.hosting import Server
from bench.apps.projects.listing import Project, example, read_projects
from bench.apps.projects.servers import Node, environment_of, own_workers
from bench.support.online_load import Burst, in_turn, median
from tests.cluster.harness import CommandFailed

CONNECTIONS = 16
FRACTION = re.compile(r"\d+\.\d+(?:e[-+]?\d+)?")


class Result(NamedTuple):
    ratio: float
    ours: Burst
    theirs: Burst
    largest_part: str


def response_of(project: Project, url: str) -> str:
    with urllib.request.urlopen(urllib.request.Request(url, *project.request()), timeout=30) as response:
        text = response.read().decode(errors="replace")
    root = url.removesuffix(project.path)  # a page may link to its own address
    return re.sub(project.varies, "", text.replace(root, "").replace(f"/web/{project.name}", ""))


def agree(ours: str, theirs: str) -> bool:
    """White space does not count: idunno follows `app.run(debug=True)`, which indents JSON."""
    ours, theirs = "".join(ours.split()), "".join(theirs.split())
    if FRACTION.split(ours) != FRACTION.split(theirs):
        return False
    pairs = zip(FRACTION.findall(ours), FRACTION.findall(theirs), strict=True)
    return all(math.isclose(float(one), float(other), rel_tol=1e-6) for one, other in pairs)


def largest_part(node: Node, project: Project) -> str:
    """Of the CPU time of the app's processes, as `idunno models NAME` shows it."""
    parts = node.json("models", project.name).get("parts")
    if not parts:
        return "unknown"
    largest = max(parts, key=lambda part: part["cpu_s"])
    return f"{largest['name']}, {largest['cpu_s'] / sum(part['cpu_s'] for part in parts):.0%}"


def compare(node: Node, project: Project, args: argparse.Namespace, *, accelerate: bool) -> Result | None:
    """None after a mere check."""
    environment, port, result = environment_of(project, args.keep), args.port + 2, None
    with (
        own_workers(project, environment, port, args.keep) as theirs,
        node.serving(project, environment, accelerate=accelerate) as url,
    ):
        ours = Server(url + project.path, node.pid("n1"), *project.request())
        if not args.check:
            in_turn([ours, theirs], CONNECTIONS, 1, args.warm_up)
            bursts = in_turn([ours, theirs], CONNECTIONS, args.rounds, args.seconds)
            ratio = statistics.median(a.per_s / b.per_s for a, b in zip(*bursts, strict=True))
            result = Result(ratio, median(bursts[0]), median(bursts[1]), largest_part(node, project))
        responses = response_of(project, ours.url), response_of(project, theirs.url)
        assert agree(*responses), f"the responses differ: {responses}"
    return result


def row(title: str, result: Result) -> str:
    both = result.ours, result.theirs
    rates = "; ".join(f"{one.per_s:,.0f}" for one in both)
    costs = "; ".join(f"{one.cpu_us:,.0f}" for one in both)
    cores = "; ".join(f"{one.per_s * one.cpu_us / 1e6:.1f}" for one in both)
    return f"| {title} | {rates} | {result.ratio:.2f} | {costs} | {cores} | {result.largest_part} |"


def summarize(title: str, ratios: list[float]) -> None:
    if ratios:
        print(
            f"{title} ({len(ratios)}): median {statistics.median(ratios):.2f}, geometric mean "
            f"{statistics.geometric_mean(ratios):.2f}, range {min(ratios):.2f} to {max(ratios):.2f}"
        )


def report(node: Node, projects: list[Project], args: argparse.Namespace) -> None:
    ratios: dict[str, float] = {}
    gains, failed = [], []
    print("| Project | Requests/s: idunno; its own server | Ratio | CPU µs a request | Busy cores | Largest part |")
    print("| --- " * 6 + "|")
    for project in projects:
        try:
            if (result := compare(node, project, args, accelerate=True)) is None:
                print(f"| {project.name} | the responses agree |", flush=True)
                continue
            ratios[project.name] = result.ratio
            print(row(project.name, result), flush=True)
            if args.plain and (plain := compare(node, project, args, accelerate=False)):
                gains.append(result.ratio / plain.ratio)
                print(row("with `accelerate = false`", plain), flush=True)
        except (CommandFailed, AssertionError, OSError, SystemExit) as error:
            failed.append(project.name)
            print(f"| {project.name} | failed: {error} |", flush=True)
    summarize("Against their own servers", list(ratios.values()))
    summarize("Those held out", [ratios[one.name] for one in projects if one.held_out and one.name in ratios])
    summarize("Against `accelerate = false`", gains)
    if failed:
        sys.exit(f"error: {', '.join(failed)} failed; with --keep, that folder has the servers' logs")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("list", nargs="?", type=Path)
    parser.add_argument("--folders", type=Path)
    parser.add_argument("--keep", type=Path)
    parser.add_argument("--only", nargs="+")
    parser.add_argument("--plain", action="store_true")
    parser.add_argument("--check", action="store_true")
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--seconds", type=int, default=1)
    parser.add_argument("--warm-up", type=int, default=6)
    parser.add_argument("--port", type=int, default=27_500)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        args.keep = Path(args.keep or scratch).resolve()
        projects = read_projects(args.list, args.folders or args.list.parent) if args.list else [example(Path(scratch))]
        if unknown := set(args.only or ()) - {one.name for one in projects}:
            parser.error(f"the list has no project {', '.join(sorted(unknown))}")
        with Node(args.keep / f"node-{args.port}", args.port) as node:
            report(node, [one for one in projects if not args.only or one.name in args.only], args)


if __name__ == "__main__":
    main()
