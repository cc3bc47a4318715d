"""Dry runs on widely used servers: is the first printed command the owner's, and what does it cost?

    python -m bench apps planner FOLDER [--list FILE] [--only TEXT ...] [--old OLD/bin/idunno]
                                        [--limit 300]

FOLDER has a checkout named OWNER+NAME for each server of the list, at the listed commit. The list
is servers.toml beside this file; listing.py has its fields. Nothing is built, and no cluster runs.

In each checkout, it runs `idunno deploy x . --dry-run` once, and counts the lines, the warnings and
the CPU time of the whole process. Then it plans the first printed deploy, with the `idunno config`
before it. That is right if it has the Dockerfile, context, target, build arguments and command of
one of the owner's instructions, and no volume that those lack. The owner's published image counts
as its build. Variables and ports are not judged.

--only    selects the repositories whose names contain a text.
--old     also runs an older release, and prints the ratio of the CPU times.
--limit   stops a dry run after so many CPU seconds. "<" marks a ratio whose old run was stopped.
"""

from __future__ import annotations

import argparse
import shutil
import sys
from pathlib import Path
from statistics import median
from typing import NamedTuple

import msgspec

from bench.apps.planner.dry_runs import DryRun, dry_run
from bench.apps.planner.judging import mismatches
from bench.apps.planner.listing import Server, read_servers

IDUNNO = (sys.executable, "-P", "-m", "idunno")  # -P: no module of a checkout may be imported


class Result(NamedTuple):
    """One server's dry runs, and the verdict."""

    ours: DryRun
    old: DryRun | None
    mismatches: list[str]


def measure(server: Server, args: argparse.Namespace) -> Result:
    folder = args.folder / server.folder_name
    ours = dry_run(IDUNNO, folder, args.limit)
    old = dry_run([args.old], folder, args.limit) if args.old else None
    return Result(ours, old, mismatches(server, folder, ours.first_command))


def figures(runs: list[DryRun]) -> str:
    """The medians. A stopped run has printed no report."""
    parts = [f"{median(run.cpu_s for run in runs):.1f} CPU s"]
    if ended := [run for run in runs if not run.was_stopped]:
        parts.append(f"{median(len(run.lines) for run in ended):g} lines")
        parts.append(f"{median(run.warnings for run in ended):g} warnings")
    if len(ended) < len(runs):
        parts.append(f"{len(runs) - len(ended)} stopped")
    return ", ".join(parts)


def print_figures(title: str, results: list[Result]) -> None:
    print(f"{title}: {figures([one.ours for one in results])}")
    if old := [one.old for one in results if one.old]:
        bound = "< " if any(run.was_stopped for run in old) else ""
        ratio = f"{bound}{median(one.ours.cpu_s / one.old.cpu_s for one in results):.2f}"
        if any(one.ours.was_stopped for one in results):
            ratio = "unknown"
        print(f"  old: {figures(old)}; ratio of CPU times {ratio}")


def program(name: str) -> str:
    if (path := shutil.which(name)) is None:
        raise argparse.ArgumentTypeError(f"{name} is no program")
    return str(Path(path).absolute())


def chosen_servers(args: argparse.Namespace) -> list[Server]:
    try:
        listed = read_servers(args.list)
    except (OSError, msgspec.DecodeError) as error:
        sys.exit(f"error: {args.list} cannot be read: {error}")
    servers = [one for one in listed if any(text in one.repository for text in args.only)]
    if not servers:
        sys.exit(f"error: {args.list} has no such server")
    if missing := [one.folder_name for one in servers if not (args.folder / one.folder_name).is_dir()]:
        sys.exit(f"error: {args.folder} lacks {', '.join(missing)}: check them out, or choose others with --only")
    return servers


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("folder", type=Path)
    parser.add_argument("--list", type=Path, default=Path(__file__).with_name("servers.toml"))
    parser.add_argument("--only", nargs="+", default=[""])
    parser.add_argument("--old", type=program)
    parser.add_argument("--limit", type=int, default=300)
    args = parser.parse_args()
    if args.limit < 1:
        parser.error("--limit must be at least 1")
    results = []
    for server in chosen_servers(args):
        results.append(result := measure(server, args))
        print_figures(server.repository, [result])
        verdict = [f"WRONG: {text}" for text in result.mismatches] or ["right"]
        print(*(f"  {line}" for line in (*result.ours.first_command, *verdict)), sep="\n", flush=True)
    print_figures("median", results)
    print(f"right: {sum(not one.mismatches for one in results)} of {len(results)}")


if __name__ == "__main__":
    main()
