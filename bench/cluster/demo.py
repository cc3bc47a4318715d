"""The time of `scripts/demo` in a fresh clone, with its install, against that of another commit.

    python -m bench cluster demo [--against cb1307be] [--commit HEAD] [--rounds 3]

The commits take turns, and the one that goes first alternates. Each run has a new clone and empty
caches of pip and uv, so it downloads all packages. The figures are medians, after one round that
fills the page cache and any cache of the package index. Uncommitted changes do not count.

On a busy machine, the demo of cb1307be fails its check of equal rates, and would end early. So the
other commit's limit for that check is lifted. The measured commit must pass all checks.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).parents[2]
TARGET: Final = 0.7
TIMEOUT_S: Final = 1_200
FIRST_COMMAND: Final = "$ idunno up"
"""The demo prints it when the install is over."""
NOT_OF_A_NEWCOMER: Final = ("IDUNNO_", "PIP_CACHE_DIR", "PYTHON", "VIRTUAL_ENV")
"""The beginnings of the variables that a run does not get."""


class Seconds(NamedTuple):
    """The time of one run, and of its two parts."""

    install: float
    demo: float
    all: float


def variables_in(folder: Path) -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(NOT_OF_A_NEWCOMER)}
    own = {"XDG_CACHE_HOME": folder / "cache", "IDUNNO_HOME": folder / "home"}
    return inherited | {name: str(path) for name, path in own.items()}


def time_demo(clone: Path, variables: dict[str, str]) -> Seconds:
    command = ["timeout", "--signal=INT", str(TIMEOUT_S), "scripts/demo"]  # so that it stops its nodes
    began_s = time.monotonic()
    with subprocess.Popen(
        command, cwd=clone, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as demo:
        assert demo.stdout is not None
        arrivals = [(time.monotonic() - began_s, line) for line in demo.stdout]
    all_s = time.monotonic() - began_s
    if demo.returncode:
        raise SystemExit("".join(line for _, line in arrivals))
    install_s = next(seconds for seconds, line in arrivals if line.startswith(FIRST_COMMAND))
    return Seconds(install_s, all_s - install_s, all_s)


def lift_limit_of_rates(clone: Path) -> None:
    demo = clone / "examples/digits/demo.py"
    demo.write_text(re.sub(r"(?m)^SPREAD_MAX = .*", "SPREAD_MAX = 1.0", demo.read_text()))


def one_run(commit: str, *, checks_rates: bool) -> Seconds:
    with tempfile.TemporaryDirectory() as name:
        clone = Path(name, "idunno")
        subprocess.run(["git", "clone", "--quiet", "--no-checkout", ROOT, clone], check=True)
        subprocess.run(["git", "checkout", "--quiet", "--detach", commit], cwd=clone, check=True)
        if not checks_rates:
            lift_limit_of_rates(clone)
        os.sync()  # or this run's nodes would wait for the files of the last one
        print(f"{commit[:8]}:", end=" ", flush=True)
        seconds = time_demo(clone, variables_in(Path(name)))
    print(f"{seconds.all:.1f} s, of which the install took {seconds.install:.1f}", flush=True)
    return seconds


def one_round(ours: str, theirs: str, number: int) -> tuple[Seconds, Seconds]:
    if number % 2:
        return one_run(ours, checks_rates=True), one_run(theirs, checks_rates=False)
    of_theirs = one_run(theirs, checks_rates=False)
    return one_run(ours, checks_rates=True), of_theirs


def commit_of(name: str) -> str:
    return subprocess.check_output(["git", "rev-parse", "--verify", name], cwd=ROOT, text=True).strip()


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--against", default="cb1307be")
    parser.add_argument("--commit", default="HEAD")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    commits = commit_of(options.commit), commit_of(options.against)
    _, *rounds = [one_round(*commits, number) for number in range(options.rounds + 1)]
    for at, part in enumerate(Seconds._fields):
        pairs = [(ours[at], theirs[at]) for ours, theirs in rounds]
        times = " against ".join(f"{median(side):5.1f} s" for side in zip(*pairs, strict=True))
        ratios = [ours / theirs for ours, theirs in pairs]
        print(f"{part:<8} {times}: {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
    print(f"The target for all is {TARGET}.")


if __name__ == "__main__":
    main()
