"""What `scripts/test --all` remembers, so that it can go on where it has stopped."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import asdict
from pathlib import Path

from tests.gate.steps import FAILED, PASSED, Result

SELECTING_VARIABLES = ("IDUNNO_", "PYTEST_ADDOPTS")
"""The prefixes of those that change which tests a step runs, or on what."""


def fingerprint(top: Path, arguments: Sequence[str]) -> str | None:
    """Of the commit, the changes to it, and the selection of tests. None: this is no checkout."""

    def git(*words: str) -> bytes:
        return subprocess.run(["git", *words], cwd=top, capture_output=True, check=True).stdout

    try:
        digest = hashlib.sha256(git("rev-parse", "HEAD") + git("diff", "--binary", "HEAD"))
        untracked = git("ls-files", "-z", "--others", "--exclude-standard").split(b"\0")
    except FileNotFoundError, subprocess.CalledProcessError:
        return None
    for name in untracked:
        if (path := top / os.fsdecode(name)).is_file():
            digest.update(name + b"\0" + path.read_bytes())
    variables = sorted(pair for pair in os.environ.items() if pair[0].startswith(SELECTING_VARIABLES))
    digest.update(repr([*arguments, *variables]).encode())
    return digest.hexdigest()[:16]


class Progress:
    """The results of steps, by name. They are stored in `folder` under the fingerprint, if there
    is one."""

    def __init__(self, folder: Path, fingerprint: Callable[[], str | None]) -> None:
        self._fingerprint, self._key = fingerprint, fingerprint()
        self.is_stored = self._key is not None
        self._path = path = folder / f"{self._key}.json"
        stored = json.loads(path.read_text()) if self.is_stored and path.exists() else {}
        self._earlier = {name: Result(**fields) for name, fields in stored.items()}
        self.results: dict[str, Result] = {}
        """Of this run, with those that it has taken over."""

    def take_over(self, name: str) -> bool:
        """Keep the step's earlier result, if it has passed."""
        earlier = self._earlier.get(name)
        if earlier is not None and earlier.outcome == PASSED:
            self.results[name] = earlier
        return name in self.results

    def add(self, name: str, result: Result) -> None:
        if self._fingerprint() != self._key:
            raise SystemExit("error: the checkout has changed during the run, so its results are of no one version")
        earlier = self._earlier.get(name)
        if result.outcome == PASSED and earlier is not None and earlier.outcome == FAILED:
            result.note = "it has failed before on the same code"  # a second try must not hide a race
        self.results[name] = result
        if self.is_stored:
            stored = {name: asdict(one) for name, one in (self._earlier | self.results).items()}
            unfinished = self._path.with_suffix(".new")
            unfinished.write_text(json.dumps(stored, indent=1))
            unfinished.replace(self._path)
