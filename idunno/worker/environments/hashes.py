"""Compares downloaded wheels with the hashes in a requirements.txt."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from idunno.models.hosted.link_advice import Advice
from idunno.models.requirements import CONSTRAINT, NAME, applying, split_hashes
from idunno.models.requirements.lines import name_of
from idunno.worker.environments.preferences import Wanted


@dataclass(frozen=True, slots=True)
class HashedPin:
    """A requirement, and the hashes of the files that satisfy it."""

    requirement: str
    hashes: frozenset[str]

    def covers(self, version: str) -> bool:
        from packaging.requirements import Requirement

        return Requirement(self.requirement).specifier.contains(version, prereleases=True)

    def admits(self, file: Path) -> bool:
        algorithms = {one.partition(":")[0] for one in self.hashes} & hashlib.algorithms_guaranteed
        return any(_digest(file, name) in self.hashes for name in algorithms)


def hashed_pins(wanted: Wanted) -> dict[str, HashedPin]:
    """Those that apply here, by package. A file must satisfy every line about it."""
    found: dict[str, HashedPin] = {}
    for line in applying(wanted.lines, wanted.mode, wanted.python):
        requirement, listed = split_hashes(line.removeprefix(CONSTRAINT))
        if hashes := frozenset(map(str.lower, listed)):
            name = name_of(requirement)
            found[name] = HashedPin(requirement, hashes & found[name].hashes if name in found else hashes)
    return found


def wrong_hash(wanted: Wanted, wheels: Mapping[str, Path]) -> Advice | None:
    """The error for the first wheel whose hash is not listed. `wheels`: by file name."""
    pins, lock = hashed_pins(wanted), wanted.options.lock
    for file, path in wheels.items():
        package, version = file.split("-")[:2]
        pin = pins.get(name_of(package))
        if pin is None or pin.admits(path):
            continue
        error = f"{file} has the hash {_digest(path, 'sha256')}, which {lock.name if lock else NAME} does not list"
        if lock is None or name_of(package) in wanted.options.private:
            return Advice(error)
        if not pin.covers(version):  # --relax has moved it
            continue
        if file.endswith("-any.whl"):
            return Advice(f"{error}: if you trust the workers' index, lock the project again")
        # A lock has no compiled wheels for other Pythons, nor those that were published after it.
        if wanted.is_exact:
            how = "if the lock predates this wheel or is for another system, renew it, or deploy with --relax"
            return Advice(f"{error}: {how}", relax=True)
    return None


def _digest(path: Path, algorithm: str) -> str:
    with open(path, "rb") as file:
        return f"{algorithm}:{hashlib.file_digest(file, algorithm).hexdigest()}"
