# The autoscaling policy: how many processes of which model each worker keeps loaded, and which
# model moves to another worker. `place` is a pure function of state and time.
#
# Rule 1: A version is kept on its minimum number of workers, and on one while it has requests.
# Rule 2: Where its processes are busy and requests wait, their number grows, at most to double. If
#         the cores or the memory there are used up, it gets another worker.
# Rule 3: It releases what it would not have needed at any time in the last 30 s. Between HIGH_LOAD
#         and TARGET_LOAD lies a dead band, so constant load changes nothing.
# Rule 4: Where memory is short, a model takes a process from another only if it had none, or still
#         has no more per weight afterwards. Each step helps the model that has least, so there are
#         no cycles. Jobs count with the processes that fit. Idle models yield to all. No model goes
#         below its minimum.
# Rule 5: A model that is limited to some workers moves from a shared worker to an idle one.
# Rule 6: A version gets another worker only once the statistics reflect its last change, and loses
#         nothing within a window or ten load times of it. Processes need no such pause, since those
#         that still load count as idle. In its first window, a scheduler only restores minimums and
#         adds processes to a version that has no rivals.
# Rule 7: A version that is confined to some nodes comes first there, before any that has room on
#         another node. Memory on a GPU is a second budget, under the same rules.
# Rule 8: A minimum is kept in different zones where there is room. No move worsens the spread.
# Rule 9: A version that may sleep is kept only for its requests, and first where they have woken
#         it. The queue of that wake is no reason for more processes.
from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence, Set
from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.scheduler.core.common.messages import Key
from idunno.scheduler.core.common.rates import WINDOW_MS
from idunno.scheduler.core.placement.demand import RECENT_MS, Use
from idunno.scheduler.core.placement.gpu_budget import NO_GPUS, GpuBudget
from idunno.scheduler.core.placement.holders import spread
from idunno.scheduler.core.placement.load_costs import RESIDENCY_LOADS, format_size

HIGH_LOAD: Final = 0.7
"""The utilization of a process above which a version grows, because queues then grow fast."""
TARGET_LOAD: Final = 0.5
LOW_LOAD: Final = 0.35
"""While a version has a worker below this, one more would get no requests either."""
WAIT_MS: Final = 2.0
"""The least queue wait that causes growth: a shorter one only makes batches larger and cheaper."""
BACKLOG_MIN_S: Final = 1.0
"""A smaller job backlog is done before another model could be loaded for it."""

MEMORY_HINT: Final = "more memory (model_memory in node.toml) or another worker"

GPU_HINT: Final = "another GPU"
_UNUSED: Final = Use()


class Worker(msgspec.Struct, frozen=True):
    name: str
    slots: int  # processes that can compute at once
    memory: int  # bytes for models
    loaded: Set[Key] = frozenset()
    zone: str = ""


class Version(msgspec.Struct, frozen=True, kw_only=True):
    """A version that has requests, tasks or a minimum, or is kept."""

    key: Key
    holders: Set[NodeId]  # the workers that may load it now
    need: int  # bytes of one process
    load_ms: int = 0
    weight: float = 1.0
    workers_min: int = 0
    work_s: float = 0.0  # the backlog of its jobs
    use: Mapping[NodeId, Use] = {}  # by requests
    kept: Mapping[NodeId, int] = {}  # processes
    changed_ms: int | None = None
    yielded_ms: Mapping[NodeId, int] = {}  # when it last yielded to another version
    move_targets: Set[NodeId] = frozenset()
    is_confined: bool = False  # by what it requires of nodes
    has_one_process: bool = False  # a move would lose its state
    sleep_after_ms: int = 0  # 0: it never sleeps

    @property
    def has_requests(self) -> bool:
        return any(use.is_steady for use in self.use.values())

    @property
    def has_work(self) -> bool:
        return self.work_s >= BACKLOG_MIN_S

    def is_settling(self, now_ms: int) -> bool:
        """Whether the statistics do not show its last change yet."""
        return self.changed_ms is not None and now_ms < self.changed_ms + self.load_ms + RECENT_MS

    def in_cooldown(self, now_ms: int) -> bool:
        """Whether its last change was too recent to take anything from it."""
        return self.changed_ms is not None and now_ms < self.changed_ms + max(WINDOW_MS, RESIDENCY_LOADS * self.load_ms)


class State(msgspec.Struct, frozen=True):
    workers: Mapping[NodeId, Worker]
    versions: Sequence[Version]
    began_ms: int  # since when there are statistics
    gpus: GpuBudget = NO_GPUS


class Keep(msgspec.Struct, frozen=True):
    key: Key
    node: NodeId
    processes: int  # 0: it may be unloaded there
    why: str
    yields: bool = False


class Move(msgspec.Struct, frozen=True):
    key: Key
    source: NodeId
    node: NodeId
    why: str


class Shortage(msgspec.Struct, frozen=True):
    """A version needs more capacity than is available."""

    key: Key
    why: str


type Change = Keep | Move | Shortage


def place(state: State, now_ms: int) -> list[Change]:
    plan = _Plan(state, now_ms)
    for version in state.versions:
        plan.drop_lost(version)
        if version.sleep_after_ms and now_ms >= state.began_ms + RECENT_MS:
            plan.let_sleep(version)
    neediest_first = sorted(state.versions, key=lambda one: (len(one.kept) / one.weight, one.key))
    for version in sorted(neediest_first, key=lambda one: len(one.holders) if one.is_confined else math.inf):
        plan.restore_minimum(version)
    has_rivals = sum(one.has_requests or one.has_work for one in state.versions) > 1
    grows_from_ms = state.began_ms + (WINDOW_MS if has_rivals else RECENT_MS)
    for version in neediest_first:
        if now_ms >= grows_from_ms and version.key not in plan.changed:
            plan.add_processes(version)
        if now_ms >= state.began_ms + WINDOW_MS:
            for rule in (plan.add_worker, plan.make_room_for_jobs, plan.move, plan.add_zone, plan.shrink):
                if version.key not in plan.changed and not version.is_settling(now_ms):
                    rule(version)
    return [*plan.keeps.values(), *plan.changes]


class _Plan:
    """The state with the changes that were decided so far."""

    def __init__(self, state: State, now_ms: int) -> None:
        self._workers, self._now_ms = state.workers, now_ms
        self._gpus = state.gpus
        self._on_gpus = [version for version in state.versions if state.gpus.need(version.key)]
        self.keeps: dict[tuple[Key, NodeId], Keep] = {}
        self.changes: list[Move | Shortage] = []
        self.changed: set[Key] = set()
        self._grown: set[Key] = set()
        self._kept = {one.key: dict(one.kept) for one in state.versions}
        self._room = {node: worker.memory for node, worker in state.workers.items()}  # beside what is kept
        self._active_on: dict[NodeId, list[Version]] = {node: [] for node in state.workers}
        for version in state.versions:
            for node in version.holders:
                self._room[node] -= version.need * version.kept.get(node, 0)
                if version.has_work or node in version.kept or node in version.use:
                    self._active_on[node].append(version)

    # -- the rules ---------------------------------------------------------------------------------

    def drop_lost(self, version: Version) -> None:
        for node in sorted(version.kept.keys() - version.holders):
            del self._kept[version.key][node]
            self.keeps[version.key, node] = Keep(version.key, node, 0, "it gets no requests there any more")

    def let_sleep(self, version: Version) -> None:
        """A worker ends no process that is kept, so this comes just before it would."""
        quiet_max_ms = max(RECENT_MS, version.sleep_after_ms - RECENT_MS)
        if all(self._now_ms >= use.last_ms + quiet_max_ms for use in version.use.values()):
            for node in sorted(self._kept[version.key]):
                self._keep(version, node, 0, "it has no requests, and sleeps when it is idle")

    def restore_minimum(self, version: Version) -> None:
        kept = self._kept[version.key]
        candidates = spread(self._candidates(version), self._zone, kept) if len(kept) < version.workers_min else []
        for node in sorted(candidates, key=lambda node: not self._has_room(version, node)):
            if len(kept) < version.workers_min and (
                self._has_room(version, node) or (version.is_confined and self._claim(version, node))
            ):
                self._keep(version, node, 1, f"it is to be loaded on at least {version.workers_min} workers")
        if len(kept) < min(version.workers_min, len(version.holders)):
            hint = self._memory_hint(version)
            size = (
                format_size(self._gpus.need(version.key)) + " on a GPU"
                if hint == GPU_HINT
                else format_size(version.need)
            )
            why = f"only {len(kept)} of {version.workers_min} workers have {size} beside what others keep"
            self.changes.append(Shortage(version.key, f"{why}, so it is loaded on demand; {hint} would help"))

    def add_processes(self, version: Version) -> None:
        kept = self._kept[version.key]
        for node in () if self._has_just_woken(version) else self._overloaded(version):
            use, have = version.use[node], kept.get(node, 1)
            used = round(sum(self._cores_needed(one, node) for one in self._others_on(version, node)))
            slots = max(self._workers[node].slots - used, self._slot_share(version, node))
            wanted = min(2 * have, use.processes_max, math.ceil(use.busy / TARGET_LOAD), slots)
            while kept.get(node, 0) < wanted and self._claim(version, node):
                self._keep(version, node, kept.get(node, 0) + 1, _describe_load(use, have))

    def add_worker(self, version: Version) -> None:
        kept, hot = self._kept[version.key], self._overloaded(version)
        if not kept and version.has_requests:
            why = "it receives requests continuously"
        elif hot and all(version.use.get(node, _UNUSED).busy >= LOW_LOAD * count for node, count in kept.items()):
            why = f"on {self._workers[hot[0]].name} {_describe_load(version.use[hot[0]], kept.get(hot[0], 1))}"
        else:
            return
        candidates = self._candidates(version)
        if version.sleep_after_ms and not kept:
            candidates = [node for node in candidates if version.key in self._workers[node].loaded]
        for node in sorted(candidates, key=lambda node: not self._has_room(version, node)):
            if self._claim(version, node):
                self._keep(version, node, 1, why)
                return
        if hot and version.has_one_process:
            self.changes.append(Shortage(version.key, f"{why}; if the app keeps no state, `--workers N` would help"))
        elif hot:
            limit = ", or a deploy that allows it more workers" if version.move_targets else ""
            another = "another node that has what it requires" if version.is_confined else "another worker"
            remedy = self._memory_hint(version) if candidates else another
            self.changes.append(Shortage(version.key, f"{why}; {remedy} would help{limit}"))

    def add_zone(self, version: Version) -> None:
        """`shrink` later takes a worker from a zone that has several."""
        zones = set(map(self._zone, self._kept[version.key]))
        for node in self._candidates(version) if len(zones) < version.workers_min else ():
            if self._zone(node) not in zones and self._has_room(version, node) and self._claim(version, node):
                self._keep(version, node, 1, "it is to be loaded in different zones")
                return

    def make_room_for_jobs(self, version: Version) -> None:
        for node in sorted(version.holders) if version.has_work else ():
            if not self._processes_fit(version, node, self._room[node]) and self._claim(version, node, for_jobs=True):
                self.changed.add(version.key)
                return

    def move(self, version: Version) -> None:
        if version.has_one_process or not version.move_targets or version.in_cooldown(self._now_ms):
            return
        shared = sorted(version.holders) if version.work_s * 1000 >= WINDOW_MS else self._overloaded(version)
        free = sorted(n for n in version.move_targets if self._has_room(version, n) and not self._busy_on(n))
        for source in shared if free else ():
            in_zone = Counter(map(self._zone, version.holders - {source}))
            idle = [node for node in free if in_zone[self._zone(node)] <= in_zone[self._zone(source)]]
            beside = [one.key[0] for one in self._busy_on(source) if one is not version and one.key not in self.changed]
            if beside and idle:
                why = f"it shares {self._workers[source].name} with {beside[0]}, and {self._workers[idle[0]].name} is idle"
                self.changes.append(Move(version.key, source, idle[0], why))
                self.changed.add(version.key)
                self._active_on[source] = [one for one in self._active_on[source] if one is not version]
                self._active_on[idle[0]].append(msgspec.structs.replace(version, work_s=math.inf))
                return

    def shrink(self, version: Version) -> None:
        if version.in_cooldown(self._now_ms):
            return
        kept = self._kept[version.key]
        for node, have in sorted(kept.items()):
            peak = version.use.get(node, _UNUSED).peak
            if (enough := max(1, math.ceil(peak / TARGET_LOAD))) < have:
                self._keep(version, node, enough, f"at most {peak:.1f} of its {have} processes were busy lately")
            elif have > self._slot_share(version, node) and (other := self._short_of_cores(version, node)):
                self._keep(version, node, have - 1, f"{other.key[0]} needs its share of the cores there", yields=True)
        if version.key not in self.changed and len(kept) > version.workers_min:
            in_zone = Counter(map(self._zone, kept))
            spare = (node for node in kept if len(in_zone) > version.workers_min or in_zone[self._zone(node)] > 1)
            node = min(spare, key=lambda node: (version.use.get(node, _UNUSED).peak, node))
            peak = sum(use.peak for use in version.use.values())
            is_overloaded = version.use.get(node, _UNUSED).peak >= HIGH_LOAD
            if peak <= TARGET_LOAD * (sum(kept.values()) - kept[node]) and not is_overloaded:
                self._keep(version, node, 0, f"at most {peak:.1f} of its processes were busy lately")

    # -- steps -------------------------------------------------------------------------------------

    def _keep(self, version: Version, node: NodeId, processes: int, why: str, *, yields: bool = False) -> None:
        kept = self._kept[version.key]
        more = processes - kept.pop(node, 0)
        self._room[node] -= version.need * more
        if more > 0:
            self._grown.add(version.key)
        if processes:
            kept[node] = processes
        self.keeps[version.key, node] = Keep(version.key, node, processes, why, yields)
        self.changed.add(version.key)

    def _has_just_woken(self, version: Version) -> bool:
        """Whether its requests have not yet lasted for as long as another process would load."""
        processes = sum(self._kept[version.key].values())
        is_new = not processes or (processes == 1 and version.is_settling(self._now_ms))
        return bool(version.sleep_after_ms) and is_new

    def _overloaded(self, version: Version) -> list[NodeId]:
        """The workers on which the version has too few processes."""
        kept = self._kept[version.key]
        return [
            node
            for node, use in sorted(version.use.items())
            if node in version.holders
            and use.busy >= HIGH_LOAD * kept.get(node, 1)
            and (use.wait_ms >= WAIT_MS or use.forwarded > 0)
        ]

    def _candidates(self, version: Version) -> list[NodeId]:
        """More workers that may keep the version: first where it computes, then where requests
        arrive. Those that a confined version needs come last."""

        def rank(node: NodeId) -> tuple[bool, float, float, bool, int, NodeId]:
            use, is_loaded = version.use.get(node, _UNUSED), version.key in self._workers[node].loaded
            is_needed = any(self._gives_way(version, other) for other in self._others_on(version, node))
            return is_needed, -use.busy, -use.forwarded, not is_loaded, -self._room[node], node

        return sorted(version.holders - self._kept[version.key].keys(), key=rank)

    def _zone(self, node: NodeId) -> str:
        return self._workers[node].zone

    def _busy_on(self, node: NodeId) -> list[Version]:
        return [one for one in self._active_on[node] if one.has_work or one.use.get(node, _UNUSED).busy >= LOW_LOAD]

    def _others_on(self, version: Version, node: NodeId) -> list[Version]:
        return [one for one in self._active_on[node] if one is not version]

    # -- cores -------------------------------------------------------------------------------------

    def _slot_share(self, version: Version, node: NodeId) -> int:
        """The version's share of the slots, by weight among the versions with requests there."""
        others = sum(one.weight for one in self._others_on(version, node) if one.use.get(node, _UNUSED).busy)
        return max(1, math.floor(self._workers[node].slots * version.weight / (version.weight + others)))

    def _stable_processes(self, version: Version) -> int:
        """The version's processes, less those that it will have to yield for lack of cores."""
        return sum(
            min(count, self._slot_share(version, node)) if self._short_of_cores(version, node) else count
            for node, count in self._kept[version.key].items()
            if node in self._workers
        )

    def _cores_needed(self, version: Version, node: NodeId) -> float:
        """The cores that the version's requests may soon use on the node. One that is nearly idle
        reserves none for its earlier peak."""
        use = version.use.get(node, _UNUSED)
        if use.busy < LOW_LOAD:
            return use.busy
        is_new = version.key in self._grown or version.is_settling(self._now_ms)
        return max(use.peak, self._kept[version.key].get(node, 0) if is_new else 0)

    def _short_of_cores(self, version: Version, node: NodeId) -> Version | None:
        """Another version whose requests wait within its share, because the worker's cores are used
        up."""
        if sum(one.use.get(node, _UNUSED).busy for one in self._active_on[node]) < self._workers[node].slots + 1:
            return None
        short = (one for one in self._others_on(version, node) if node in self._overloaded(one))
        return next((one for one in short if self._kept[one.key].get(node, 1) <= self._slot_share(one, node)), None)

    # -- memory ------------------------------------------------------------------------------------

    def _has_room(self, version: Version, node: NodeId) -> bool:
        return version.need <= self._room[node] and self._has_gpu_room(version, node)

    def _has_gpu_room(self, version: Version, node: NodeId, donors: Sequence[tuple[Version, int]] = ()) -> bool:
        leaving = {donor.key for donor, _ in donors}
        kept = (one.key for one in self._on_gpus if node in self._kept[one.key] and one.key not in leaving)
        return self._gpus.fits(node, version.key, kept)

    def _memory_hint(self, version: Version) -> str:
        return MEMORY_HINT if all(self._has_gpu_room(version, node) for node in version.holders) else GPU_HINT

    def _gives_way(self, version: Version, other: Version) -> bool:
        """Whether `version` can do without a node that it shares with `other` (rule 7)."""
        if not other.is_confined or len(version.holders) <= len(other.holders):
            return False
        kept, elsewhere = self._kept[version.key], version.holders - other.holders
        if len(kept) > version.workers_min and not elsewhere.isdisjoint(kept):
            return True
        return any(node not in kept and self._has_room(version, node) for node in elsewhere)

    def _claim(self, version: Version, node: NodeId, *, for_jobs: bool = False) -> bool:
        """Find memory for one more process, from other versions if need be. Returns success."""
        if self._now_ms < version.yielded_ms.get(node, -WINDOW_MS) + WINDOW_MS:
            return False
        have = self._job_processes(version) if for_jobs else sum(self._kept[version.key].values())

        def comes_before(other: Version, keeps: int) -> bool:
            if self._gives_way(version, other):
                return False
            if self._gives_way(other, version):
                return True
            return keeps > 0 and (not have or (have + 1) / version.weight <= keeps / other.weight)

        room, donors = self._room[node], list[tuple[Version, int]]()
        for one in sorted(self._others_on(version, node), key=lambda one: (one.has_requests, one.key)):
            kept = self._kept[one.key]
            spare = kept.get(node, 0) - (len(kept) <= one.workers_min and not self._gives_way(one, version))
            count = min(spare, math.ceil((version.need - room) / max(1, one.need)))
            if self._gpus.need(one.key) and not self._has_gpu_room(version, node, donors):
                count = spare  # it has one process on a worker
            if count <= 0 or one.key in self._grown or one.in_cooldown(self._now_ms):
                continue
            if not one.has_requests or comes_before(one, self._stable_processes(one) - count):
                donors.append((one, count))
                room += one.need * count
        if room < version.need or not self._has_gpu_room(version, node, donors):
            return False
        for one in (one for one in self._others_on(version, node) if one.has_work and not for_jobs):
            before = self._processes_fit(one, node, self._room[node])
            loses = before - self._processes_fit(one, node, room - version.need)
            if loses > 0 and not comes_before(one, self._job_processes(one) - loses):
                return False
        for one, count in donors:
            kept = self._kept[one.key]
            state = f"has {sum(kept.values())} processes" if one.has_requests else "is idle"
            why = f"it {state}, and {version.key[0]} with {have} needs the memory"
            self._keep(one, node, kept[node] - count, why, yields=True)
        return True

    def _processes_fit(self, version: Version, node: NodeId, room: int) -> int:
        """How many processes the version's tasks can have, given `room` beside the kept ones."""
        most = int(self._has_gpu_room(version, node)) if self._gpus.need(version.key) else self._workers[node].slots
        return min(most, self._kept[version.key].get(node, 0) + max(0, room) // max(1, version.need))

    def _job_processes(self, version: Version) -> int:
        return sum(self._processes_fit(version, node, self._room[node]) for node in version.holders)


def _describe_load(use: Use, processes: int) -> str:
    return f"requests wait {use.wait_ms:.0f} ms, and {min(use.busy, processes):.1f} of {processes} processes are busy"
