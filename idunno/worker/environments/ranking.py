"""Which Python suits requirements best, by the wheels that the index has."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from idunno.worker.environments.fitting import Fitting
from idunno.worker.environments.preferences import Ranking


@dataclass(frozen=True, slots=True)
class Shortfall:
    """What has no wheel for one Python. False if nothing."""

    lacking: tuple[str, ...] = ()  # of the requirements
    missed: tuple[str, ...] = ()  # of the releases that saved the model
    instead: tuple[tuple[int, ...], ...] = ()  # for each of these, the next release that has one

    @classmethod
    def of(cls, fitting: Fitting) -> Shortfall:
        lacking, missed = fitting.unmet(), fitting.missed()
        return cls(tuple(lacking), tuple(missed), tuple(map(fitting.next_release, (*missed, *lacking))))

    def __bool__(self) -> bool:
        return bool(self.lacking or self.missed)


def ranked(shortfalls: Mapping[str, Shortfall], *, may_move: bool) -> Ranking:
    """`shortfalls`: by Python, in the order of preference. `may_move`: a requirement may get
    another release."""

    def is_fatal(python: str) -> bool:
        return bool(shortfalls[python].lacking) and not may_move

    def rank(python: str) -> tuple[object, ...]:
        own = shortfalls[python]
        return is_fatal(python), len(own.missed), len(own.lacking), own.instead.count(()), own.instead

    best, *others = sorted(shortfalls, key=rank)
    tried, left = next(iter(shortfalls.values())), shortfalls[best]
    gained = [one for one in (*tried.missed, *tried.lacking) if one not in (*left.missed, *left.lacking)]
    return Ranking((best, *(one for one in others if not is_fatal(one))), tuple(dict.fromkeys(gained)))
