"""The versions that workers must hold together, for the unfinished jobs of applications."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import NamedTuple, TypeAlias

from idunno.base.ids import NodeId

Key: TypeAlias = tuple[str, int]  # model, version


class Holding(NamedTuple):
    """The nodes of one version."""

    workers: set[NodeId]  # assigned or ready
    failed: set[NodeId]
    able: set[NodeId]  # that may get it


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
        """Returns its models."""
        pairs = self._jobs.pop(job, [])
        self._pairs -= Counter(pairs)
        return [model for pair in pairs for model, _ in pair]

    def partners(self, model: str) -> list[str]:
        """The models whose workers depend on this one's."""
        return [name for pair in self._pairs if model in dict(pair) for name, _ in pair]

    def nodes(self, version: Key, holding: Callable[[Key], Holding]) -> set[NodeId]:
        """Those that must hold the version. A follower goes to all workers of its lead. If one of
        them cannot hold it, the lead also goes to a worker of the follower."""
        nodes: set[NodeId] = set()
        for lead, follower in self._pairs:
            if version == follower:
                nodes |= holding(lead).workers & holding(follower).able
            elif version == lead:
                own, other = holding(lead), holding(follower)
                if own.workers & own.able - (other.able - other.failed):
                    nodes.update(sorted(other.workers & own.able - own.failed)[:1])
        return nodes
