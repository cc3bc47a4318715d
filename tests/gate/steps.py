"""A step of a suite: one command, and how it has ended."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from pathlib import Path
from string import Template
from xml.etree import ElementTree

PASSED, FAILED, CANNOT_RUN, NO_TESTS = "passed", "failed", "could not run", "no test selected"
TEARDOWN_S = 60.0
_PYTEST_NO_TESTS = 5


@dataclass(frozen=True)
class Step:
    name: str
    command: str
    has_tests: bool = True
    """It is pytest, and gets the user's arguments."""
    in_background: bool = False
    """The next steps of its suite do not wait for it."""
    shards: int = 1
    """So many pytest processes share its files. For short tests that is cheaper than xdist, whose
    workers each collect all of them."""


@dataclass
class Result:
    outcome: str
    seconds: float = 0.0
    tests: int = 0
    skipped: dict[str, int] = field(default_factory=dict)
    """The number of tests for each reason."""
    note: str = ""


class Run:
    """A step's processes, from their start. pytest writes JUnit XML into `reports`."""

    def __init__(self, step: Step, arguments: Sequence[str], variables: Mapping[str, str], reports: Path) -> None:
        self.step, self._began_s = step, time.monotonic()
        self._reports: list[Path] = []
        self._processes: list[subprocess.Popen[bytes]] = []
        for shard in range(1, step.shards + 1):
            command = shlex.split(step.command)
            if step.has_tests:
                self._reports.append(reports / f"{step.name.replace(' ', '-')}-{shard}.xml")
                self._reports[-1].unlink(missing_ok=True)
                command += [f"--junit-xml={self._reports[-1]}", *arguments]
            if step.shards > 1:
                command.append(f"--shard={shard}/{step.shards}")
            output = subprocess.PIPE if shard > 1 else None  # or the lines of the shards would mix
            # Through a shell, which reports a missing program as a failure like any other.
            process = subprocess.Popen(f"exec {shlex.join(command)}", shell=True, env=variables, stdout=output)
            self._processes.append(process)
        waiters = ThreadPoolExecutor(step.shards)
        self._ends = [waiters.submit(self._wait, process) for process in self._processes]
        waiters.shutdown(wait=False)

    def _wait(self, process: subprocess.Popen[bytes]) -> tuple[bytes, float]:
        """Its held-back output, and its seconds."""
        output, _ = process.communicate()
        return output or b"", time.monotonic() - self._began_s

    def stop(self) -> None:
        """Give pytest the time to remove its clusters, whose nodes would outlive it."""
        wait(self._ends, TEARDOWN_S)
        for process in self._processes:
            process.terminate()

    def interrupt(self) -> None:
        for process in self._processes:
            process.send_signal(signal.SIGINT)

    def result(self) -> Result:
        """Waits for its end."""
        outputs, times = zip(*(end.result() for end in self._ends), strict=True)
        print(b"".join(outputs).decode(errors="replace"), end="", flush=True)
        statuses = {process.returncode for process in self._processes}
        if self.step.has_tests:
            statuses.discard(_PYTEST_NO_TESTS)
        if not statuses:
            return Result(NO_TESTS, max(times))
        cases = [case for path in self._reports if path.exists() for case in ElementTree.parse(path).iter("testcase")]
        skips = [skip for case in cases for skip in case.iter("skipped") if skip.get("type") != "pytest.xfail"]
        outcome = FAILED if any(statuses) else PASSED
        return Result(outcome, max(times), len(cases) - len(skips), dict(Counter(map(_reason, skips))))


def _reason(skip: ElementTree.Element) -> str:
    """For a whole module, pytest has the reason only in the text, as a tuple with its place."""
    if skip.get("type"):
        return skip.get("message", "")
    return (skip.text or "").rpartition("Skipped: ")[2].removesuffix(")")[:-1] + " (a whole file)"


def environment_with(variables: Mapping[str, str]) -> dict[str, str]:
    """This process's variables and these, in whose values $PATH and $PWD are replaced."""
    known = {"PATH": os.environ["PATH"], "PWD": os.getcwd()}
    return {**os.environ, **{name: Template(value).substitute(known) for name, value in variables.items()}}
