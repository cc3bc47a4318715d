# Decides which models' tasks a worker gets when it has not loaded all models that have work.
#
# Rule 1: A worker works on what it has loaded, and on what fits beside that. Among these the order
#         is that of virtual time, as if all models were loaded everywhere.
# Rule 2: It is handed a task for which it must unload a model in use only if it gets nothing else,
#         if the model is loaded nowhere, or if the model is clearly behind its share. Of several
#         such models the one that has waited longest goes first.
# Rule 3: Such loads take at most a tenth of a worker's time, so models that load slowly change
#         places less often. A worker that leaves a cheap model for a far costlier one rests later.
# Rule 4: While a worker switches to another model, it gets tasks of that one first, so that the
#         old one can be unloaded.
# Rule 5: A task that has failed goes to every worker that serves its model, loaded or not.
# Rule 6: A worker of a release that does not report what it has loaded counts as having loaded all.
from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Set
from typing import Final, NamedTuple, TypeAlias

import msgspec

from idunno.base.ids import NodeId
from idunno.scheduler.core.common.messages import LoadedModel
from idunno.scheduler.core.dispatch.fairness import WEIGHT_ONE, FairClock
from idunno.scheduler.core.dispatch.late_models import LateModels
from idunno.scheduler.core.placement.load_costs import STAY_LOADS_MIN, guessed_memory, stay_ms

LOAD_MS: Final = 200
"""The assumed load time of a model that no worker has loaded yet."""
SAVED_MS: Final = 10_000
"""The most time without a switch that is saved up. It allows several switches in a row."""
BEHIND_MS: Final = 500
"""A model is clearly behind when it lacks what each model gets in this time: a twentieth of the
window in which rates are compared."""
FAR_MS: Final = 5_000
"""A model that lacks what each model gets in this time does not wait until a worker has rested."""
COSTLIER_BY: Final = 4
"""Between models that are closer in cost per weight, one round makes up the lead of any turn."""
PATIENT_MS: Final = 2_000
"""The time that it takes to see whether one more worker was enough for a model."""
CHECK_MS: Final = 20
"""A worker with short tasks gets a thousand a second. Whether it should switch models need not be
checked for each."""
LEFT_MS: Final = 500
"""A worker asks for more within a quarter of a second, unless its tasks are long."""
WINDOW_MS: Final = 10_000
OBSERVED_MS: Final = 1_000
"""How long a new scheduler observes the models' rates before it relies on them."""
LONG_AGO_MS: Final = 1_000_000
SLOW_MS: Final = 1_000
"""A model that loads for longer does not change places within a window, so whole workers are
divided."""

Key: TypeAlias = tuple[str, int]  # model, version


class Choice(NamedTuple):
    """Tasks that a worker may be handed next."""

    model: str
    versions: Collection[int]
    only_failed: bool = False  # only tasks that have failed before


class Loaded(NamedTuple):
    """The models of a worker, for display."""

    models: frozenset[Key]
    loading: frozenset[Key]
    used: int  # bytes
    memory: int  # bytes for models


class _Worker(msgspec.Struct):
    rested_ms: int  # when it may change models again
    changed_ms: int = 0  # when it did so last
    checked_ms: int = 0  # when that was last checked
    memory: int = 0  # bytes for models
    room: int = 0  # of these, the free ones
    used: int = 0  # and those of all processes of its loaded models
    reported: set[Key] = msgspec.field(default_factory=set)  # what it has loaded, as it reports
    used_ms: dict[Key, int] = msgspec.field(default_factory=dict)
    """The models that are loaded, or that it was handed tasks of since its last poll, each with the
    time until which it was seen to have tasks."""
    held: set[Key] = msgspec.field(default_factory=set)  # the models of its tasks
    going: set[Key] = msgspec.field(default_factory=set)  # for these it unloads others now
    idle_ms: int | None = None  # since when it has no task


class ModelTurns:
    """Times are in ms of one steady clock."""

    def __init__(
        self, clock: FairClock[str], ready: Callable[[str], int], file_bytes: Callable[[str, int], int]
    ) -> None:
        """`ready`: returns how many tasks of a model are ready. `file_bytes`: returns the size of
        the files of a model's version."""
        self._clock, self._ready, self._file_bytes = clock, ready, file_bytes
        self.late = LateModels(clock, self.query_us)
        self._workers: dict[NodeId, _Worker] = {}
        self._on: defaultdict[str, set[NodeId]] = defaultdict(set)  # which workers have a model in `used_ms`
        self._known: dict[Key, LoadedModel] = {}  # as some worker has measured it
        self._served_ms: dict[str, int] = {}  # when a task of the model was handed out last
        # How far a model must be behind before one worker more changes to it, and until when.
        self._patience: dict[str, tuple[float, int]] = {}
        self._left_ms: dict[str, int] = {}  # since when tasks are left to those that have the model loaded
        self.again_ms: int | None = None  # when `choices` may have more for an idle worker
        self._is_scarce = False  # whether a worker has lately not had room for all models with work
        self._given = 0.0  # rows per weight, of all models
        self._marks: deque[tuple[int, float]] = deque()  # times, and `_given` then

    # -- inputs ------------------------------------------------------------------------------------

    def polled(
        self,
        node: NodeId,
        loaded: Collection[LoadedModel] | None,
        held: Collection[Key],
        now_ms: int,
        *,
        memory: int,
        room: int,
    ) -> None:
        """The worker reports what it has loaded. `held`: the models of the tasks that it has.
        `memory`, `room`: bytes for models, and how many of them are free."""
        if loaded is None:
            self.lost(node)
            return
        worker = self._workers.setdefault(node, _Worker(now_ms - LONG_AGO_MS))
        self._known.update(((one.model, one.version), one) for one in loaded)
        reported = {(one.model, one.version) for one in loaded if not one.is_gone}
        now_used = dict.fromkeys(worker.held.union(held), now_ms)
        used_ms = {key: now_used.get(key) or worker.used_ms.get(key, 0) for key in reported.union(held)}
        self._has(node, worker, used_ms)
        worker.held, worker.reported, worker.memory, worker.room = set(held), reported, memory, room
        worker.used = sum(one.memory * one.processes for one in loaded if not one.is_gone)
        worker.going = (worker.going & worker.held) - reported
        if held:
            worker.idle_ms = None
        elif worker.idle_ms is None:
            worker.idle_ms = now_ms

    def lost(self, node: NodeId) -> None:
        worker = self._workers.pop(node, None)
        if worker is not None:
            self._has(node, worker, {})

    def model_gone(self, model: str) -> None:
        for key in [key for key in self._known if key[0] == model]:
            del self._known[key]
        self.late.model_gone(model)
        self._served_ms.pop(model, None)
        self._left_ms.pop(model, None)
        self._patience.pop(model, None)

    def given(self, node: NodeId, key: Key, queries: float, now_ms: int) -> None:
        """The worker was handed a task of the model. `queries`: of the task, per weight."""
        self._served_ms[key[0]] = now_ms
        self._left_ms.pop(key[0], None)
        self._given += queries
        worker = self._workers.get(node)
        if worker is None:
            return
        worker.idle_ms = None
        if key not in worker.used_ms:
            load_ms = self._load_ms(key[0], key[1:])
            cost_ms = load_ms + stay_ms(load_ms)
            worker.rested_ms = max(worker.rested_ms, now_ms - max(SAVED_MS, 2 * cost_ms)) + cost_ms
            if self.need(key) <= self._spare(worker, now_ms):
                worker.room -= self.need(key)
            else:
                worker.changed_ms = now_ms
                worker.going.add(key)
                least = self._least(worker)
                if least is not None:
                    before = self._clock.time(key[0]) - queries  # the task has been charged already
                    self._be_patient(key[0], before, least - before, load_ms, now_ms)
        worker.held.add(key)
        worker.used_ms[key] = now_ms
        self._on[key[0]].add(node)

    def tick(self, now_ms: int) -> None:
        """Call this about once a second."""
        self._marks.append((now_ms, self._given))
        while now_ms - self._marks[0][0] > WINDOW_MS:
            self._marks.popleft()
        # A model that waits for its turn must not lose what it is owed meanwhile.
        self._clock.credit = self._each_gets(WINDOW_MS) if self._is_scarce else 0.0
        self._is_scarce = False

    # -- decisions ---------------------------------------------------------------------------------

    def query_us(self, model: str, version: int) -> int:
        """The present cost of a row, as a worker has measured it; 0: nobody has."""
        known = self._known.get((model, version))
        return known.query_us if known is not None else 0

    def need(self, key: Key) -> int:
        """The bytes of one process."""
        known = self._known.get(key)
        return known.memory if known is not None else guessed_memory(self._file_bytes(*key))

    def memory(self, node: NodeId) -> int:
        """The worker's bytes for models; 0 if it does not report that."""
        worker = self._workers.get(node)
        return worker.memory if worker is not None else 0

    def loaded_on(self, model: str) -> Set[NodeId]:
        """The workers that have some version of the model loaded, or are loading it. Those of old
        releases are not among them."""
        return self._on.get(model, frozenset())

    def seen(self, node: NodeId) -> Loaded | None:
        """What the worker has loaded; None if it does not report that."""
        worker = self._workers.get(node)
        if worker is None:
            return None
        loading = frozenset(worker.used_ms.keys() - worker.reported)
        return Loaded(frozenset(worker.reported), loading, worker.used, worker.memory)

    def load_ms(self, model: str, version: int) -> int | None:
        """How long the version last took to load; None: nobody has loaded it yet."""
        known = self._known.get((model, version))
        return known.load_ms if known is not None else None

    def has(self, node: NodeId, model: str) -> bool:
        """Whether the worker has some version of the model loaded."""
        return node not in self._workers or node in self.loaded_on(model)

    def has_room(self, node: NodeId, model: str, version: int) -> bool:
        """Whether the worker can load the version without unloading others."""
        worker = self._workers.get(node)
        return worker is None or self.need((model, version)) <= worker.room

    def loaded(
        self, node: NodeId, ready: Mapping[str, Collection[int]], order: list[str], now_ms: int
    ) -> Iterator[Choice]:
        """As `choices`, but only what the worker has loaded."""
        worker = self._workers.get(node)
        for model in order if worker is None or worker.used_ms else ():
            versions = [one for one in ready.get(model, ()) if worker is None or (model, one) in worker.used_ms]
            if versions:
                yield Choice(model, versions)

    def choices(
        self, node: NodeId, ready: Mapping[str, Collection[int]], order: list[str], now_ms: int
    ) -> Iterator[Choice]:
        """What the worker may be handed, the best first. `ready`: the versions that it serves.
        `order`: the models with work, the one furthest behind first."""
        worker = self._workers.get(node)
        if worker is None:
            yield from (Choice(model, ready[model]) for model in order if model in ready)
            return
        spare = self._spare(worker, now_ms)

        def is_near(model: str, version: int) -> bool:
            return (model, version) in worker.used_ms or self.need((model, version)) <= spare

        def far() -> dict[str, list[int]]:
            """What the worker has no room for now, the model that has waited longest first."""
            found = {model: [one for one in ready.get(model, ()) if not is_near(model, one)] for model in order}
            waiting = sorted((model for model in found if found[model]), key=lambda one: self._served_ms.get(one, 0))
            return {model: found[model] for model in waiting}

        yield from (Choice(model, (version,)) for model, version in sorted(worker.going))
        if now_ms >= worker.checked_ms + CHECK_MS:
            worker.checked_ms = now_ms
            waiting = far()
            self._is_scarce |= bool(waiting)
            if not worker.going:
                yield from self._due(worker, waiting, now_ms)
        for model in order:
            versions = ready.get(model, ())
            near = [version for version in versions if is_near(model, version)]
            if near:
                yield Choice(model, near, only_failed=self._is_left(worker, node, model, now_ms))
            if len(near) < len(versions):
                yield Choice(model, versions, only_failed=True)
        if worker.idle_ms is not None:
            for model, versions in far().items():
                # More tasks of the models that are loaded may come in a moment.
                from_ms = worker.idle_ms + self._load_ms(model, versions)
                if now_ms >= from_ms:
                    yield Choice(model, versions)
                else:
                    self.again_ms = min(self.again_ms or from_ms, from_ms)

    # -- inside ------------------------------------------------------------------------------------

    def _is_left(self, worker: _Worker, node: NodeId, model: str, now_ms: int) -> bool:
        """Whether this worker, which is busy, leaves the few tasks of the model to those that have
        it loaded, and will soon ask for more."""
        on = self.loaded_on(model)
        if not worker.held or not on or node in on or self._ready(model) > len(on):
            return False
        until_ms = self._left_ms.setdefault(model, now_ms) + LEFT_MS
        if now_ms < until_ms:
            self.again_ms = min(self.again_ms or until_ms, until_ms)
        return now_ms < until_ms

    def _due(self, worker: _Worker, waiting: Mapping[str, Collection[int]], now_ms: int) -> Iterator[Choice]:
        """The models to which the worker should go over, although it has other work."""
        least, is_last = self._least(worker), self._is_last(worker)
        if least is None:
            return
        if not is_last:
            yield from self._far_costlier(worker, waiting, least, now_ms)
        for model, versions in waiting.items():
            behind, load_ms = least - self._clock.time(model), self._load_ms(model, versions)
            if self.loaded_on(model):
                if is_last or behind <= self._enough(model, load_ms, now_ms):
                    continue
            elif behind < 0 and model not in self.late:
                continue
            # A model with cheap rows soon has what it lacks. By then the worker must have rested
            # enough to load another one, or else this one gets far ahead.
            query_us = max(self.query_us(model, version) for version in versions)
            catch_up_ms = max(0.0, behind) * self._clock.weight(model) / WEIGHT_ONE * query_us / 1000
            has_rested = now_ms >= max(worker.rested_ms, worker.rested_ms + load_ms + stay_ms(load_ms) - catch_up_ms)
            is_far = behind > self._each_gets(FAR_MS) and now_ms >= worker.changed_ms + (1 + STAY_LOADS_MIN) * load_ms
            if not has_rested and not is_far:
                return  # nobody overtakes the one that has waited longest
            yield Choice(model, versions)

    def _far_costlier(
        self, worker: _Worker, waiting: Mapping[str, Collection[int]], least: float, now_ms: int
    ) -> Iterator[Choice]:
        """The models that are clearly behind and would keep the worker far longer than its own, the
        costliest first. It switches to them without a rest: it would spend that on a lead which
        takes the others many times as long to make up. It rests with them instead."""

        def cost(model: str, versions: Iterable[int]) -> int:
            return max(self.query_us(model, version) for version in versions) * self._clock.weight(model)

        own = max(cost(model, (version,)) for model, version in worker.used_ms if self._clock.is_active(model))
        costlier = [one for one in waiting.items() if 0 < COSTLIER_BY * own <= cost(*one)]
        for model, versions in sorted(costlier, key=lambda one: -cost(*one)):
            if least - self._clock.time(model) > self._enough(model, self._load_ms(model, versions), now_ms):
                yield Choice(model, versions)

    def _enough(self, model: str, load_ms: int, now_ms: int) -> float:
        """How far the model must be behind before another worker changes to it."""
        patience, until_ms = self._patience.get(model, (0.0, 0))
        return patience if now_ms < until_ms else self._clearly(load_ms)

    def _be_patient(self, model: str, time: float, behind: float, load_ms: int, now_ms: int) -> None:
        """A worker switches to the model, which was at `time`. The next one does so only if that
        is not enough."""
        for other in [one for one in self._patience if self._clock.time(one) >= time]:
            going = (key[0] for node in self.loaded_on(other) for key in self._workers[node].going)
            if other not in going:  # else it has not shown yet what its last worker brings
                del self._patience[other]  # it has caught up
        clearly = self._clearly(load_ms)
        if clearly < math.inf:
            self._patience[model] = behind + clearly, now_ms + PATIENT_MS

    def _least(self, worker: _Worker) -> float | None:
        """The virtual time of the model that is furthest behind, of those with work that the worker
        has loaded. None: there is none."""
        times = [self._clock.time(model) for model, _ in worker.used_ms if self._clock.is_active(model)]
        return min(times, default=None)

    def _is_last(self, worker: _Worker) -> bool:
        """Whether a model has work, is loaded on this worker only, and would take long to load
        again."""
        return any(
            self._load_ms(model, (version,)) > SLOW_MS
            and self._clock.is_active(model)
            and len(self.loaded_on(model)) == 1
            for model, version in worker.used_ms
        )

    def _clearly(self, load_ms: int) -> float:
        """How far behind a model must be to justify such a load."""
        return self._each_gets(max(BEHIND_MS, 2 * load_ms))

    def _each_gets(self, in_ms: int) -> float:
        """How many rows per weight each model has lately got in such a time."""
        if not self._marks or self._marks[-1][0] - self._marks[0][0] < OBSERVED_MS:
            return math.inf
        at_ms, given = self._marks[0]
        return (self._given - given) / max(1, len(self._clock)) * in_ms / (self._marks[-1][0] - at_ms)

    def _spare(self, worker: _Worker, now_ms: int) -> int:
        """The memory that another model can have without unloading one that has work, or had some a
        moment ago."""
        return worker.room + sum(
            self.need(key)
            for key, used_ms in worker.used_ms.items()
            if key not in worker.held
            and not self._clock.is_active(key[0])
            and now_ms >= used_ms + self._load_ms(key[0], key[1:])
        )

    def _load_ms(self, model: str, versions: Iterable[int]) -> int:
        """How long the slowest of these versions takes to load."""
        known = (self._known.get((model, version)) for version in versions)
        return max(one.load_ms if one is not None else LOAD_MS for one in known)

    def _has(self, node: NodeId, worker: _Worker, used_ms: dict[Key, int]) -> None:
        """The worker has these models from now on."""
        before, now = {key[0] for key in worker.used_ms}, {key[0] for key in used_ms}
        for model in before - now:
            self._on[model].discard(node)
            if not self._on[model]:
                del self._on[model]
        for model in now - before:
            self._on[model].add(node)
        worker.used_ms = used_ms
