"""The versions that workers must hold together, for the unfinished jobs of applications."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import TypeAlias

Key: TypeAlias = tuple[str, int]  # model, version


class Companions:
    """A job's *lead* is the version under which it queues. Its other versions follow the lead."""

    def __init__(self) -> None:
        self._jobs: dict[str, list[tuple[Key, Key]]] = {}
        self._pairs: Counter[tuple[Key, Key]] = Counter()  # the jobs of each lead and follower

    def add(self, job: str, lead: Key, versions: Iterable[Key]) -> None:
        if job not in self._jobs:
            self._jobs[job] = [(lead, key) for key in versions if key != lead]
            self._pairs.update(self._jobs[job])

    def remove(self, job: str) -> list[str]:
        """Returns the models that have followed its lead."""
        pairs = self._jobs.pop(job, [])
        self._pairs -= Counter(pairs)
        return [model for _, (model, _) in pairs]

    def leads(self, version: Key) -> list[Key]:
        return [lead for lead, follower in self._pairs if follower == version]

    def followers(self, model: str) -> list[str]:
        return [follower for (lead, _), (follower, _) in self._pairs if lead == model]
