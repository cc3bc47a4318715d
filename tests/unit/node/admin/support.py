# A crash at a chosen step, and the files that it leaves.
from __future__ import annotations

from pathlib import Path


class Crash(Exception):
    pass


class CrashAt:
    """Dies before the step of that number."""

    def __init__(self, number: int) -> None:
        self.number, self.steps = number, list[str]()

    def __call__(self, what: str) -> None:
        self.steps.append(what)
        if len(self.steps) == self.number:
            raise Crash(what)


def files_of(directory: Path) -> dict[str, bytes]:
    return {
        str(path.relative_to(directory)): path.read_bytes()
        for path in sorted(directory.rglob("*"))
        if path.is_file() and path.name != "node.pid"
    }
