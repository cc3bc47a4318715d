"""The versions that workers must hold together, for the unfinished jobs of applications."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import NamedTuple

from idunno.base.ids import NodeId
from idunno.scheduler.core.common.messages import Key


class Holding(NamedTuple):
    """The nodes of one version."""

    workers: set[NodeId]  # assigned or ready
    failed: set[NodeId]
    able: set[NodeId]  # that may get it
    eligible: set[NodeId]  # that would get it without a job: often not the scheduler


class Companions:
    """A job's *lead* is the version under which it queues. Its other versions follow the lead."""

    def __init__(self) -> None:
        self._jobs: dict[str, tuple[Key, ...]] = {}  # the lead comes first
        self._groups: Counter[tuple[Key, ...]] = Counter()  # the number of jobs of each

    def add(self, job: str, lead: Key, versions: Iterable[Key]) -> None:
        group = tuple(dict.fromkeys((lead, *versions)))
        if job not in self._jobs and len(group) > 1:
            self._jobs[job] = group
            self._groups[group] += 1

    def remove(self, job: str) -> list[str]:
        """Returns its models."""
        group = self._jobs.pop(job, ())
        self._groups -= Counter([group])
        return [model for model, _ in group]

    def partners(self, model: str) -> list[str]:
        """The models whose workers depend on this one's."""
        return [name for group in self._groups if model in dict(group) for name, _ in group]

    def nodes(self, version: Key, holding: Callable[[Key], Holding]) -> set[NodeId]:
        """Those that must hold the version. Followers go to the workers of their lead that can hold
        all. Unless all of its workers can, the lead stays on one such node, or goes to one."""
        nodes: set[NodeId] = set()
        for group in self._groups:
            if version not in group:
                continue
            members = [holding(key) for key in group]
            lead = members[0]
            able = set.intersection(*(member.able for member in members))
            able = able & set.union(*(member.eligible for member in members)) or able
            usable = able.difference(*(member.failed for member in members))
            if version != group[0]:
                nodes |= lead.workers & able
            elif usable and not lead.workers & lead.able <= usable & lead.eligible:
                nodes.add(_meeting_point(members, usable))
        return nodes


def _meeting_point(members: list[Holding], nodes: set[NodeId]) -> NodeId:
    """Preferably a worker of the lead, and then of the followers."""
    return min(nodes, key=lambda node: ([node not in member.workers for member in members], node))
