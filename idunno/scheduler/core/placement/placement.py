# Decides which worker keeps which model loaded, with how many
# processes, and which model moves to another worker. `place` is a function of state and time alone.
#
# Rule 1: A version is kept on as many workers as its minimum says, and on one while it has
#         requests.
# Rule 2: Where its processes are busy and requests wait, it gets more of them, up to twice as many.
#         If the cores or the memory there are used up, it gets another worker.
# Rule 3: It gives back what it would not have needed at any time in the last half minute. Between
#         growing (HOT) and shrinking (AIM) lies a dead band, so constant load changes nothing.
# Rule 4: Where memory is short, a model takes a process from another only if it still has no more
#         of them per weight afterwards, or had none. Each such step helps the one that has least,
#         so steps never go round. Jobs count with the processes for which there is room. Idle
#         models give way to all. Nobody goes below its minimum.
# Rule 5: A model that may have only some of the workers moves from one that it shares to an idle
#         one.
# Rule 6: A version grows only when the statistics show its last change, and nothing is taken from
#         it within a window after one, or ten loading times. A new scheduler only restores minimums
#         during its first window.
from __future__ import annotations

import math
from collections.abc import Mapping, Sequence, Set
from typing import Final, TypeAlias

import msgspec

from idunno.base.ids import NodeId
from idunno.scheduler.core.common.rates import WINDOW_MS
from idunno.scheduler.core.placement.demand import RECENT_MS, Key, Use
from idunno.scheduler.core.placement.load_costs import STAY_LOADS, in_words

HOT: Final = 0.7
"""The fraction of time that a process is busy. Above this, queues grow fast."""
AIM: Final = 0.5
COOL: Final = 0.35
"""While a version has a worker below this, one more would get no requests either."""
WAIT_MS: Final = 2.0
"""A shorter wait in the queue only makes batches larger, and those cost less for each row."""
WORK_S: Final = 1.0
"""Less work is done before another model could be loaded for it."""

MORE_MEMORY: Final = "more memory (model_memory in node.toml) or another worker"

_UNUSED: Final = Use()


class Worker(msgspec.Struct, frozen=True):
    name: str
    slots: int  # processes that can compute at once
    memory: int  # bytes for models
    loaded: Set[Key] = frozenset()


class Version(msgspec.Struct, frozen=True, kw_only=True):
    """A version that has requests, tasks or a minimum, or is kept."""

    key: Key
    holders: Set[NodeId]  # the workers that may load it now
    need: int  # bytes of one process
    load_ms: int = 0
    weight: float = 1.0
    least: int = 0  # workers
    work_s: float = 0.0  # of jobs, waiting
    use: Mapping[NodeId, Use] = {}  # by requests
    kept: Mapping[NodeId, int] = {}  # processes
    changed_ms: int | None = None
    gave_way_ms: Mapping[NodeId, int] = {}  # when it last did so to another version
    others: Set[NodeId] = frozenset()  # the workers to which it may move

    @property
    def has_requests(self) -> bool:
        return any(use.is_steady for use in self.use.values())

    @property
    def has_work(self) -> bool:
        return self.work_s >= WORK_S

    def settles(self, now_ms: int) -> bool:
        """Whether the statistics do not show its last change yet."""
        return self.changed_ms is not None and now_ms < self.changed_ms + self.load_ms + RECENT_MS

    def stays(self, now_ms: int) -> bool:
        """Whether its last change was too recent to take anything from it."""
        return self.changed_ms is not None and now_ms < self.changed_ms + max(WINDOW_MS, STAY_LOADS * self.load_ms)


class State(msgspec.Struct, frozen=True):
    workers: Mapping[NodeId, Worker]
    versions: Sequence[Version]
    began_ms: int  # since when there are statistics


class Keep(msgspec.Struct, frozen=True):
    key: Key
    node: NodeId
    processes: int  # 0: it may be unloaded there
    why: str
    gives_way: bool = False


class Move(msgspec.Struct, frozen=True):
    key: Key
    source: NodeId
    node: NodeId
    why: str


class Lack(msgspec.Struct, frozen=True):
    """A version needs more, and there is none."""

    key: Key
    why: str


Change: TypeAlias = Keep | Move | Lack


def place(state: State, now_ms: int) -> list[Change]:
    """What is to change now."""
    plan = _Plan(state, now_ms)
    for version in state.versions:
        plan.drop_lost(version)
    neediest_first = sorted(state.versions, key=lambda one: (len(one.kept) / one.weight, one.key))
    for version in neediest_first:
        plan.restore_minimum(version)
    if now_ms >= state.began_ms + WINDOW_MS:
        for version in neediest_first:
            for rule in (plan.add_processes, plan.add_worker, plan.make_room_for_jobs, plan.move, plan.shrink):
                if version.key not in plan.changed and not version.settles(now_ms):
                    rule(version)
    return [*plan.keeps.values(), *plan.others]


class _Plan:
    """The state with the changes that were decided so far."""

    def __init__(self, state: State, now_ms: int) -> None:
        self._workers, self._now_ms = state.workers, now_ms
        self.keeps: dict[tuple[Key, NodeId], Keep] = {}
        self.others: list[Move | Lack] = []
        self.changed: set[Key] = set()
        self._grown: set[Key] = set()
        self._kept = {one.key: dict(one.kept) for one in state.versions}
        self._room = {node: worker.memory for node, worker in state.workers.items()}  # beside what is kept
        self._on: dict[NodeId, list[Version]] = {node: [] for node in state.workers}
        for version in state.versions:
            for node in version.holders:
                self._room[node] -= version.need * version.kept.get(node, 0)
                if version.has_work or node in version.kept or node in version.use:
                    self._on[node].append(version)

    # -- the rules ---------------------------------------------------------------------------------

    def drop_lost(self, version: Version) -> None:
        for node in sorted(version.kept.keys() - version.holders):
            del self._kept[version.key][node]
            self.keeps[version.key, node] = Keep(version.key, node, 0, "it gets no requests there any more")

    def restore_minimum(self, version: Version) -> None:
        kept = self._kept[version.key]
        for node in self._candidates(version) if len(kept) < version.least else ():
            if len(kept) < version.least and version.need <= self._room[node]:
                self._keep(version, node, 1, f"it is to be loaded on at least {version.least} workers")
        if len(kept) < min(version.least, len(version.holders)):
            why = f"only {len(kept)} of {version.least} workers have {in_words(version.need)} beside what others keep"
            self.others.append(Lack(version.key, f"{why}, so it is loaded on demand; {MORE_MEMORY} would help"))

    def add_processes(self, version: Version) -> None:
        kept = self._kept[version.key]
        for node in self._hot(version):
            use, have = version.use[node], kept.get(node, 1)
            left = self._workers[node].slots - round(sum(self._uses(one, node) for one in self._beside(version, node)))
            wanted = min(2 * have, use.processes_max, math.ceil(use.busy / AIM), max(left, self._share(version, node)))
            while kept.get(node, 0) < wanted and self._claim(version, node):
                self._keep(version, node, kept.get(node, 0) + 1, _load(use, have))

    def add_worker(self, version: Version) -> None:
        kept, hot = self._kept[version.key], self._hot(version)
        if not kept and version.has_requests:
            why = "it receives requests continuously"
        elif hot and all(version.use.get(node, _UNUSED).busy >= COOL * count for node, count in kept.items()):
            why = f"on {self._workers[hot[0]].name} {_load(version.use[hot[0]], kept.get(hot[0], 1))}"
        else:
            return
        candidates = self._candidates(version)
        for node in sorted(candidates, key=lambda node: version.need > self._room[node]):
            if self._claim(version, node):
                self._keep(version, node, 1, why)
                return
        if hot:
            limit = ", or a deploy that allows it more workers" if version.others else ""
            remedy = MORE_MEMORY if candidates else "another worker"
            self.others.append(Lack(version.key, f"{why}; {remedy} would help{limit}"))

    def make_room_for_jobs(self, version: Version) -> None:
        for node in sorted(version.holders) if version.has_work else ():
            if not self._fitting(version, node, self._room[node]) and self._claim(version, node, for_jobs=True):
                self.changed.add(version.key)
                return

    def move(self, version: Version) -> None:
        if not version.others or version.stays(self._now_ms):
            return
        shared = sorted(version.holders) if version.work_s * 1000 >= WINDOW_MS else self._hot(version)
        idle = [node for node in sorted(version.others) if version.need <= self._room[node] and not self._at_work(node)]
        for source in shared if idle else ():
            beside = [one.key[0] for one in self._at_work(source) if one is not version and one.key not in self.changed]
            if beside:
                why = f"it shares {self._workers[source].name} with {beside[0]}, and {self._workers[idle[0]].name} is idle"
                self.others.append(Move(version.key, source, idle[0], why))
                self.changed.add(version.key)
                self._on[source] = [one for one in self._on[source] if one is not version]
                self._on[idle[0]].append(msgspec.structs.replace(version, work_s=math.inf))
                return

    def shrink(self, version: Version) -> None:
        if version.stays(self._now_ms):
            return
        kept = self._kept[version.key]
        for node, have in sorted(kept.items()):
            peak = version.use.get(node, _UNUSED).peak
            if (enough := max(1, math.ceil(peak / AIM))) < have:
                self._keep(version, node, enough, f"at most {peak:.1f} of its {have} processes were busy lately")
            elif have > self._share(version, node) and (other := self._short_of_cores(version, node)):
                self._keep(
                    version, node, have - 1, f"{other.key[0]} needs its share of the cores there", gives_way=True
                )
        if version.key not in self.changed and len(kept) > version.least:
            node = min(kept, key=lambda node: (version.use.get(node, _UNUSED).peak, node))
            peak = sum(use.peak for use in version.use.values())
            if peak <= AIM * (sum(kept.values()) - kept[node]) and not version.use.get(node, _UNUSED).peak >= HOT:
                self._keep(version, node, 0, f"at most {peak:.1f} of its processes were busy lately")

    # -- steps -------------------------------------------------------------------------------------

    def _keep(self, version: Version, node: NodeId, processes: int, why: str, *, gives_way: bool = False) -> None:
        kept = self._kept[version.key]
        more = processes - kept.pop(node, 0)
        self._room[node] -= version.need * more
        if more > 0:
            self._grown.add(version.key)
        if processes:
            kept[node] = processes
        self.keeps[version.key, node] = Keep(version.key, node, processes, why, gives_way)
        self.changed.add(version.key)

    def _hot(self, version: Version) -> list[NodeId]:
        """The workers on which its processes are not enough."""
        kept = self._kept[version.key]
        return [
            node
            for node, use in sorted(version.use.items())
            if node in version.holders
            and use.busy >= HOT * kept.get(node, 1)
            and (use.wait_ms >= WAIT_MS or use.passed > 0)
        ]

    def _candidates(self, version: Version) -> list[NodeId]:
        """The workers that may keep it, too: first where it computes, then where its requests come
        in."""

        def rank(node: NodeId) -> tuple[float, float, bool, int, NodeId]:
            use, is_loaded = version.use.get(node, _UNUSED), version.key in self._workers[node].loaded
            return -use.busy, -use.passed, not is_loaded, -self._room[node], node

        return sorted(version.holders - self._kept[version.key].keys(), key=rank)

    def _at_work(self, node: NodeId) -> list[Version]:
        return [one for one in self._on[node] if one.has_work or one.use.get(node, _UNUSED).busy >= COOL]

    def _beside(self, version: Version, node: NodeId) -> list[Version]:
        return [one for one in self._on[node] if one is not version]

    # -- cores -------------------------------------------------------------------------------------

    def _share(self, version: Version, node: NodeId) -> int:
        """Its part of the worker's slots, by weight among the versions that have requests there."""
        others = sum(one.weight for one in self._beside(version, node) if node in one.use)
        return max(1, math.floor(self._workers[node].slots * version.weight / (version.weight + others)))

    def _lasting(self, version: Version) -> int:
        """Its processes, without those that it will have to give up for the cores of others."""
        return sum(
            min(count, self._share(version, node)) if self._short_of_cores(version, node) else count
            for node, count in self._kept[version.key].items()
            if node in self._workers
        )

    def _uses(self, version: Version, node: NodeId) -> float:
        """The cores that its requests may soon take there."""
        is_new = version.key in self._grown or version.settles(self._now_ms)
        return max(version.use.get(node, _UNUSED).peak, self._kept[version.key].get(node, 0) if is_new else 0)

    def _short_of_cores(self, version: Version, node: NodeId) -> Version | None:
        """Another version whose requests wait within its share, because the worker's cores are used
        up."""
        if sum(one.use.get(node, _UNUSED).busy for one in self._on[node]) < self._workers[node].slots + 1:
            return None
        short = (one for one in self._beside(version, node) if node in self._hot(one))
        return next((one for one in short if self._kept[one.key].get(node, 1) <= self._share(one, node)), None)

    # -- memory ------------------------------------------------------------------------------------

    def _claim(self, version: Version, node: NodeId, *, for_jobs: bool = False) -> bool:
        """Whether the version may have one process more there. If so, others have given up its
        memory."""
        if self._now_ms < version.gave_way_ms.get(node, -WINDOW_MS) + WINDOW_MS:
            return False
        have = self._for_jobs(version) if for_jobs else sum(self._kept[version.key].values())

        def comes_before(other: Version, keeps: int) -> bool:
            return keeps > 0 and (not have or (have + 1) / version.weight <= keeps / other.weight)

        room, giving = self._room[node], list[tuple[Version, int]]()
        for one in sorted(self._beside(version, node), key=lambda one: (one.has_requests, one.key)):
            kept = self._kept[one.key]
            spare = kept.get(node, 0) - (len(kept) <= one.least)
            count = min(spare, math.ceil((version.need - room) / max(1, one.need)))
            if count <= 0 or one.key in self._grown or one.stays(self._now_ms):
                continue
            if not one.has_requests or comes_before(one, self._lasting(one) - count):
                giving.append((one, count))
                room += one.need * count
        if room < version.need:
            return False
        for one in (one for one in self._beside(version, node) if one.has_work and not for_jobs):
            loses = self._fitting(one, node, self._room[node]) - self._fitting(one, node, room - version.need)
            if loses > 0 and not comes_before(one, self._for_jobs(one) - loses):
                return False
        for one, count in giving:
            kept = self._kept[one.key]
            state = f"has {sum(kept.values())} processes" if one.has_requests else "is idle"
            why = f"it {state}, and {version.key[0]} with {have} needs the memory"
            self._keep(one, node, kept[node] - count, why, gives_way=True)
        return True

    def _fitting(self, version: Version, node: NodeId, room: int) -> int:
        """How many processes its tasks can have there, with so much room beside what is kept."""
        return min(
            self._workers[node].slots, self._kept[version.key].get(node, 0) + max(0, room) // max(1, version.need)
        )

    def _for_jobs(self, version: Version) -> int:
        return sum(self._fitting(version, node, self._room[node]) for node in version.holders)


def _load(use: Use, processes: int) -> str:
    return f"requests wait {use.wait_ms:.0f} ms, and {min(use.busy, processes):.1f} of {processes} processes are busy"
