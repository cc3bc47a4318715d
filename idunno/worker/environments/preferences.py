"""The order in which pip is tried with the releases that saved a model."""

from __future__ import annotations

import platform
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import combinations
from typing import Final

from idunno.models.requirements import CONSTRAINT, RELAX, applies
from idunno.models.requirements.install_options import InstallOptions
from idunno.models.requirements.lines import name_of
from idunno.models.requirements.stored import StoredRequirements

PREFERENCES_MAX: Final = 4
"""scikit-learn and three boosters. Each doubles the number of attempts in the worst case."""
REFUSAL: Final = "refusal.json"
"""In this file, pip's process says why what is wanted cannot be had, as an Advice."""
RANKING: Final = "ranking.json"
"""In this one, it says which Pythons to try instead, as a Ranking."""
CUDA_FOUND: Final = "Found a build for CUDA"
"""pip's process prints this line before it downloads such a wheel."""


@dataclass(frozen=True, slots=True)
class Ranking:
    """The Pythons that are worth an attempt, the best first."""

    pythons: tuple[str, ...]
    lacking: tuple[str, ...]
    """The requirements that the best one meets, and the one that was tried does not."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """The lines and the preferences of a requirements.txt."""

    lines: Sequence[str] = ()
    preferences: Sequence[Sequence[str]] = ()
    mode: str = ""
    """FIT, RELAX or "". With a mode, fitting.py applies the preferences."""
    options: InstallOptions = field(default_factory=InstallOptions)
    python: str = platform.python_version()
    """The release for which pip resolves."""
    others: tuple[str, ...] = ()
    """The Pythons that may be tried after that one."""

    @classmethod
    def of(cls, stored: StoredRequirements) -> Wanted:
        """What a worker must install for this file. Raises InvalidArgument."""
        return cls(stored.lines, stored.preferences, stored.mode, stored.options)

    @property
    def version(self) -> str:
        """Of its Python, such as "3.12"."""
        return self.python.rpartition(".")[0]

    @property
    def mismatch(self) -> str:
        """Why its lock is not made for this worker and Python; "" if it is, or if there is none."""
        return self.options.lock.mismatch(self.python) if self.options.lock else ""

    @property
    def is_exact(self) -> bool:
        """Whether the lines are a lock that is installed as it is."""
        return self.options.lock is not None and self.mode != RELAX and not self.mismatch

    def attempts(self, packages: Iterable[str]) -> Iterator[list[str]]:
        """Lines to add for the preferences about `packages`: those of all, then of fewer."""
        relevant = self._about(packages)[:PREFERENCES_MAX]
        for count in range(len(relevant), 0, -1):
            for chosen in combinations(relevant, count):
                yield [line for preference in chosen for line in preference]

    def misses_indirect(self, pins: Sequence[str]) -> bool:
        """Whether pip has chosen a dependency otherwise than is preferred. `pins`: its choices."""
        direct, chosen = self._about(self.lines), {name_of(pin): pin.partition("==")[2] for pin in pins}
        return any(
            not f"{chosen[name_of(release)]}.".startswith(f"{release.partition('==')[2].removesuffix('.*')}.")
            for release, *_ in (one for one in self._about(pins) if one not in direct)
        )

    def _about(self, lines: Iterable[str]) -> list[Sequence[str]]:
        names = {name_of(line) for line in lines if not line.startswith(CONSTRAINT) and applies(line, self.python)}
        return [preference for preference in self.preferences if name_of(preference[0]) in names]
