"""What `scripts/test --all` remembers, so that it can go on where it has stopped."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

from tests.gate.steps import FAILED, PASSED, Result

SELECTING_VARIABLES = ("IDUNNO_LONG", "IDUNNO_PROGRAMS", "IDUNNO_TEST_S3", "IDUNNO_VENV", "PYTEST_ADDOPTS")
"""They change which tests a step runs, or on what."""


def fingerprint(top: Path, arguments: Sequence[str]) -> str | None:
    """Of the commit, the changes to it, and the selection of tests. None: this is no checkout."""

    def git(*words: str) -> bytes:
        return subprocess.run(["git", *words], cwd=top, capture_output=True, check=True).stdout

    try:
        digest = hashlib.sha256(git("rev-parse", "HEAD") + git("diff", "--binary", "HEAD"))
        untracked = git("ls-files", "-z", "--others", "--exclude-standard").split(b"\0")
    except (FileNotFoundError, subprocess.CalledProcessError):
        return None
    for name in untracked:
        if (path := top / os.fsdecode(name)).is_file():
            digest.update(name + b"\0" + path.read_bytes())
    digest.update(repr([*arguments, *map(os.environ.get, SELECTING_VARIABLES)]).encode())
    return digest.hexdigest()[:16]


class Progress:
    """The results of steps, by name. `path`: where they are stored; None: nowhere."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        stored = json.loads(path.read_text()) if path and path.exists() else {}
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
        earlier = self._earlier.get(name)
        if result.outcome == PASSED and earlier is not None and earlier.outcome == FAILED:
            result.note = "it has failed before on the same code"  # a second try must not hide a race
        self.results[name] = result
        if self._path is not None:
            stored = {name: asdict(one) for name, one in (self._earlier | self.results).items()}
            unfinished = self._path.with_suffix(".new")
            unfinished.write_text(json.dumps(stored, indent=1))
            unfinished.replace(self._path)
