"""`scripts/test [OPTION] [ARGUMENTS OF PYTEST]`: runs the suites of an option."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from tests.gate.progress import Progress, fingerprint
from tests.gate.steps import CANNOT_RUN, FAILED, NO_TESTS, PASSED, Result, Run, environment_with
from tests.gate.suites import CHOSEN, DEFAULT, OPTIONS, Option, Suite
from tests.gate.summary import summary

RESULTS = Path("build/test-results")
"""Each step's JUnit XML, which has the time of every test, and the progress of `--all`."""


def run_suite(suite: Suite, arguments: Sequence[str], progress: Progress, *, allows_skips: bool) -> None:
    steps = [step for step in suite.steps if not progress.take_over(step.name)]
    variables = environment_with(suite.variables)
    if steps and suite.tools and subprocess.call([suite.tools], env=variables) != 0:
        for step in steps:
            progress.add(step.name, Result(CANNOT_RUN, note=f"{suite.tools} has failed"))
        return

    def finish(run: Run) -> None:
        result = run.result()
        if result.outcome == NO_TESTS and not arguments:
            result.outcome, result.note = FAILED, "it has no tests"
        if result.outcome == PASSED and result.skipped and not (result.tests or arguments):
            result.outcome, result.note = CANNOT_RUN, "all its tests were skipped"
        if result.outcome == PASSED and result.skipped and not allows_skips:
            result.outcome, result.note = FAILED, "no test may be skipped here"
        progress.add(run.step.name, result)

    runs = []
    try:
        for step in steps:
            print(f"== {step.name}", flush=True)
            runs.append(Run(step, arguments, variables, RESULTS.absolute()))
            if not step.in_background:
                finish(runs[-1])
        for run in runs:
            if run.step.in_background:
                finish(run)
    except SystemExit:  # unlike Ctrl-C, this has not reached the steps
        for run in runs:
            run.interrupt()
        raise
    finally:
        for run in runs:
            run.stop()


def run_option(option: Option, arguments: Sequence[str]) -> bool:
    """Returns whether all of it has passed."""
    began_s = time.monotonic()
    RESULTS.mkdir(parents=True, exist_ok=True)
    progress = Progress(RESULTS, lambda: fingerprint(Path.cwd(), arguments) if option.resumes else None)
    if option.resumes and not progress.is_stored:
        print("== this is no Git checkout, so a stopped run cannot go on later", flush=True)
    for suite in option.suites:
        run_suite(suite, arguments, progress, allows_skips=option.allows_skips)
    steps = [step for suite in option.suites for step in suite.steps]
    results = {step.name: progress.results[step.name] for step in steps}
    print(f"\n{summary(results)}")
    problems = [name for name, one in results.items() if one.outcome in (FAILED, CANNOT_RUN)]
    if all(results[step.name].outcome == NO_TESTS for step in steps if step.has_tests):
        problems.append("the arguments select no test")
    verdict = f"not passed: {'; '.join(problems)}" if problems else "passed"
    print(f"== {verdict} ({time.monotonic() - began_s:.0f} s after the install)")
    return not problems


def usage() -> str:
    rows = {"(no option)": DEFAULT, **OPTIONS, "ARGUMENTS": CHOSEN}
    lines = [f"  {name:<13} {option.help}" for name, option in rows.items()]
    return "\n".join(["Usage: scripts/test [OPTION] [ARGUMENTS OF PYTEST]", "", *lines, "", "See CONTRIBUTING.md."])


def main(words: Sequence[str]) -> int:
    if not words:
        option, arguments = DEFAULT, ()
    elif words[0] in ("-h", "--help"):
        print(usage())
        return 0
    elif words[0] in OPTIONS:
        option, arguments = OPTIONS[words[0]], words[1:]
    else:
        option, arguments = CHOSEN, words
    return 0 if run_option(option, arguments) else 1


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
