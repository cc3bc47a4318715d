# Decides which models' tasks a worker gets when it has not loaded all models that have work.
#
# Rule 1: A worker runs the models that it has loaded, and those that fit beside them. These are
#         ordered by virtual time, as if all models were loaded everywhere.
# Rule 2: It *switches* (evicts a model in use for another) only if it gets no other task, or the
#         other model is loaded nowhere or is clearly behind its share. The model that has waited
#         longest goes first.
# Rule 3: A cooldown limits switches to a tenth of a worker's time, so slow loaders switch less
#         often. A switch from a cheap model to a far costlier one defers the cooldown.
# Rule 4: A switching worker gets the new model's tasks first, so that the old one can be unloaded.
# Rule 5: A task that has failed goes to any worker that serves its model, loaded or not.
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
from idunno.scheduler.core.dispatch.late_models import StarvedModels
from idunno.scheduler.core.placement.load_costs import RESIDENCY_LOADS_MIN, estimate_memory, residency_ms

DEFAULT_LOAD_MS: Final = 200
"""The assumed load time of a model that no worker has loaded yet."""
CREDIT_MAX_MS: Final = 10_000
"""The cap on cooldown credit that a worker saves up, which allows several switches in a row."""
BEHIND_MS: Final = 500
"""A model is clearly behind when it lacks what each model gets in this time: a twentieth of the
window in which rates are compared."""
FAR_BEHIND_MS: Final = 5_000
"""A model that lags by what each model gets in this time does not wait for a worker's cooldown."""
COST_FACTOR: Final = 4
"""A model is far costlier from this ratio of cost per weight. Below it, one round of tasks makes up
any lead."""
SETTLE_MS: Final = 2_000
"""The time that it takes to see whether one more worker was enough for a model."""
CHECK_MS: Final = 20
"""Minimum interval between checks for a switch: a worker may get a thousand tasks a second."""
DEFER_MS: Final = 500
"""How long tasks are left to workers that have the model loaded. These poll within 0.25 s, unless
their tasks are long."""
WINDOW_MS: Final = 10_000
WARM_UP_MS: Final = 1_000
"""How long a new scheduler observes the models' rates before it relies on them."""
LONG_AGO_MS: Final = 1_000_000
SLOW_LOAD_MS: Final = 1_000
"""A model with a longer load cannot be switched within a window, so it gets dedicated workers."""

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
    cooldown_ms: int  # when its cooldown ends
    switched_ms: int = 0
    checked_ms: int = 0  # when a switch was last considered
    memory: int = 0  # bytes for models
    room: int = 0  # free bytes
    used: int = 0  # bytes of all its model processes
    reported: set[Key] = msgspec.field(default_factory=set)  # what it has loaded, as it reports
    used_ms: dict[Key, int] = msgspec.field(default_factory=dict)
    """The models that are loaded, or that it was handed tasks of since its last poll, each with the
    time until which it was seen to have tasks."""
    held: set[Key] = msgspec.field(default_factory=set)  # the models of its tasks
    incoming: set[Key] = msgspec.field(default_factory=set)  # the models that it is switching to
    idle_ms: int | None = None  # since when it has no task


class ModelSwitching:
    """Times are in ms of one steady clock."""

    def __init__(
        self, clock: FairClock[str], ready: Callable[[str], int], file_bytes: Callable[[str, int], int]
    ) -> None:
        """`ready`: returns how many tasks of a model are ready. `file_bytes`: returns the size of
        the files of a model's version."""
        self._clock, self._ready, self._file_bytes = clock, ready, file_bytes
        self.starved = StarvedModels(clock, self.query_us)
        self._workers: dict[NodeId, _Worker] = {}
        self._loaded_on: defaultdict[str, set[NodeId]] = defaultdict(set)  # which workers have a model in `used_ms`
        self._measured: dict[Key, LoadedModel] = {}  # as some worker has measured it
        self._served_ms: dict[str, int] = {}  # when a task of the model was handed out last
        # The lag that a model needs before one more worker switches to it, and when that expires.
        self._raised_lags: dict[str, tuple[float, int]] = {}
        self._deferred_ms: dict[str, int] = {}  # since when tasks are left to those that have the model loaded
        self.again_ms: int | None = None  # when `choices` may have more for an idle worker
        self._is_scarce = False  # whether a worker has lately not had room for all models with work
        self._rows_leased = 0.0  # rows per weight, of all models
        self._samples: deque[tuple[int, float]] = deque()  # times, and `_rows_leased` then

    # -- inputs ------------------------------------------------------------------------------------

    def on_poll(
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
        self._measured.update(((one.model, one.version), one) for one in loaded)
        reported = {(one.model, one.version) for one in loaded if not one.is_gone}
        now_used = dict.fromkeys(worker.held.union(held), now_ms)
        used_ms = {key: now_used.get(key) or worker.used_ms.get(key, 0) for key in reported.union(held)}
        self._set_models(node, worker, used_ms)
        worker.held, worker.reported, worker.memory, worker.room = set(held), reported, memory, room
        worker.used = sum(one.memory * one.processes for one in loaded if not one.is_gone)
        worker.incoming = (worker.incoming & worker.held) - reported
        if held:
            worker.idle_ms = None
        elif worker.idle_ms is None:
            worker.idle_ms = now_ms

    def lost(self, node: NodeId) -> None:
        worker = self._workers.pop(node, None)
        if worker is not None:
            self._set_models(node, worker, {})

    def drop_model(self, model: str) -> None:
        for key in [key for key in self._measured if key[0] == model]:
            del self._measured[key]
        self.starved.drop_model(model)
        self._served_ms.pop(model, None)
        self._deferred_ms.pop(model, None)
        self._raised_lags.pop(model, None)

    def on_lease(self, node: NodeId, key: Key, queries: float, now_ms: int) -> None:
        """The worker was handed a task of the model. `queries`: of the task, per weight."""
        self._served_ms[key[0]] = now_ms
        self._deferred_ms.pop(key[0], None)
        self._rows_leased += queries
        worker = self._workers.get(node)
        if worker is None:
            return
        worker.idle_ms = None
        if key not in worker.used_ms:
            load_ms = self._load_ms(key[0], key[1:])
            cost_ms = load_ms + residency_ms(load_ms)
            worker.cooldown_ms = max(worker.cooldown_ms, now_ms - max(CREDIT_MAX_MS, 2 * cost_ms)) + cost_ms
            if self.need(key) <= self._spare_bytes(worker, now_ms):
                worker.room -= self.need(key)
            else:
                worker.switched_ms = now_ms
                worker.incoming.add(key)
                least = self._min_time(worker)
                if least is not None:
                    before = self._clock.time(key[0]) - queries  # the task has been charged already
                    self._raise_lag(key[0], before, least - before, load_ms, now_ms)
        worker.held.add(key)
        worker.used_ms[key] = now_ms
        self._loaded_on[key[0]].add(node)

    def tick(self, now_ms: int) -> None:
        """Call this about once a second."""
        self._samples.append((now_ms, self._rows_leased))
        while now_ms - self._samples[0][0] > WINDOW_MS:
            self._samples.popleft()
        # A model that waits for its turn must not lose what it is owed meanwhile.
        self._clock.credit = self._rows_per_model(WINDOW_MS) if self._is_scarce else 0.0
        self._is_scarce = False

    # -- decisions ---------------------------------------------------------------------------------

    def query_us(self, model: str, version: int) -> int:
        """The present cost of a row, as a worker has measured it; 0: nobody has."""
        known = self._measured.get((model, version))
        return known.query_us if known is not None else 0

    def need(self, key: Key) -> int:
        """The bytes of one process."""
        known = self._measured.get(key)
        return known.memory if known is not None else estimate_memory(self._file_bytes(*key))

    def memory(self, node: NodeId) -> int:
        """The worker's bytes for models; 0 if it does not report that."""
        worker = self._workers.get(node)
        return worker.memory if worker is not None else 0

    def loaded_on(self, model: str) -> Set[NodeId]:
        """The workers that have some version of the model loaded, or are loading it. Those of old
        releases are not among them."""
        return self._loaded_on.get(model, frozenset())

    def loaded_view(self, node: NodeId) -> Loaded | None:
        """What the worker has loaded; None if it does not report that."""
        worker = self._workers.get(node)
        if worker is None:
            return None
        loading = frozenset(worker.used_ms.keys() - worker.reported)
        return Loaded(frozenset(worker.reported), loading, worker.used, worker.memory)

    def load_ms(self, model: str, version: int) -> int | None:
        """How long the version last took to load; None: nobody has loaded it yet."""
        known = self._measured.get((model, version))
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
        spare = self._spare_bytes(worker, now_ms)

        def fits(model: str, version: int) -> bool:
            return (model, version) in worker.used_ms or self.need((model, version)) <= spare

        def without_room() -> dict[str, list[int]]:
            """The versions that do not fit now, the model that has waited longest first."""
            found = {model: [one for one in ready.get(model, ()) if not fits(model, one)] for model in order}
            waiting = sorted((model for model in found if found[model]), key=lambda one: self._served_ms.get(one, 0))
            return {model: found[model] for model in waiting}

        yield from (Choice(model, (version,)) for model, version in sorted(worker.incoming))
        if now_ms >= worker.checked_ms + CHECK_MS:
            worker.checked_ms = now_ms
            waiting = without_room()
            self._is_scarce |= bool(waiting)
            if not worker.incoming:
                yield from self._due_switches(worker, waiting, now_ms)
        for model in order:
            versions = ready.get(model, ())
            near = [version for version in versions if fits(model, version)]
            if near:
                yield Choice(model, near, only_failed=self._defers(worker, node, model, now_ms))
            if len(near) < len(versions):
                yield Choice(model, versions, only_failed=True)
        if worker.idle_ms is not None:
            for model, versions in without_room().items():
                # More tasks of the models that are loaded may come in a moment.
                from_ms = worker.idle_ms + self._load_ms(model, versions)
                if now_ms >= from_ms:
                    yield Choice(model, versions)
                else:
                    self.again_ms = min(self.again_ms or from_ms, from_ms)

    # -- inside ------------------------------------------------------------------------------------

    def _defers(self, worker: _Worker, node: NodeId, model: str, now_ms: int) -> bool:
        """Whether this busy worker leaves the model's few tasks to workers that have it loaded."""
        on = self.loaded_on(model)
        if not worker.held or not on or node in on or self._ready(model) > len(on):
            return False
        until_ms = self._deferred_ms.setdefault(model, now_ms) + DEFER_MS
        if now_ms < until_ms:
            self.again_ms = min(self.again_ms or until_ms, until_ms)
        return now_ms < until_ms

    def _due_switches(self, worker: _Worker, waiting: Mapping[str, Collection[int]], now_ms: int) -> Iterator[Choice]:
        """The models to which the worker should switch, although it has other work."""
        least, is_last = self._min_time(worker), self._is_sole_host(worker)
        if least is None:
            return
        if not is_last:
            yield from self._costlier_switches(worker, waiting, least, now_ms)
        for model, versions in waiting.items():
            behind, load_ms = least - self._clock.time(model), self._load_ms(model, versions)
            if self.loaded_on(model):
                if is_last or behind <= self._lag_needed(model, load_ms, now_ms):
                    continue
            elif behind < 0 and model not in self.starved:
                continue
            # A model with cheap rows catches up soon. By then the cooldown must allow another
            # switch, or this model gets far ahead.
            query_us = max(self.query_us(model, version) for version in versions)
            catch_up_ms = max(0.0, behind) * self._clock.weight(model) / WEIGHT_ONE * query_us / 1000
            cooled_ms = worker.cooldown_ms + max(0, load_ms + residency_ms(load_ms) - catch_up_ms)
            has_stayed = now_ms >= worker.switched_ms + (1 + RESIDENCY_LOADS_MIN) * load_ms
            if now_ms < cooled_ms and not (has_stayed and behind > self._rows_per_model(FAR_BEHIND_MS)):
                return  # nobody overtakes the one that has waited longest
            yield Choice(model, versions)

    def _costlier_switches(
        self, worker: _Worker, waiting: Mapping[str, Collection[int]], least: float, now_ms: int
    ) -> Iterator[Choice]:
        """The models that are clearly behind and far costlier than the worker's own, costliest
        first. The cooldown comes after the switch: before it, the cheap model would gain a lead
        that takes the others many times as long to make up."""

        def cost(model: str, versions: Iterable[int]) -> int:
            return max(self.query_us(model, version) for version in versions) * self._clock.weight(model)

        own = max(cost(model, (version,)) for model, version in worker.used_ms if self._clock.is_active(model))
        costlier = [one for one in waiting.items() if 0 < COST_FACTOR * own <= cost(*one)]
        for model, versions in sorted(costlier, key=lambda one: -cost(*one)):
            if least - self._clock.time(model) > self._lag_needed(model, self._load_ms(model, versions), now_ms):
                yield Choice(model, versions)

    def _lag_needed(self, model: str, load_ms: int, now_ms: int) -> float:
        """How far the model must be behind before another worker changes to it."""
        lag, until_ms = self._raised_lags.get(model, (0.0, 0))
        return lag if now_ms < until_ms else self._clear_lag(load_ms)

    def _raise_lag(self, model: str, time: float, behind: float, load_ms: int, now_ms: int) -> None:
        """A worker switches to the model, whose virtual time was `time`. Raise the lag that the
        next switch needs, so that it happens only if one worker was not enough."""
        for other in [one for one in self._raised_lags if self._clock.time(one) >= time]:
            incoming = (key[0] for node in self.loaded_on(other) for key in self._workers[node].incoming)
            if other not in incoming:  # else its last switch has had no effect yet
                del self._raised_lags[other]  # it has caught up
        clear_lag = self._clear_lag(load_ms)
        if clear_lag < math.inf:
            self._raised_lags[model] = behind + clear_lag, now_ms + SETTLE_MS

    def _min_time(self, worker: _Worker) -> float | None:
        """The virtual time of the model that is furthest behind, of those with work that the worker
        has loaded. None: there is none."""
        times = [self._clock.time(model) for model, _ in worker.used_ms if self._clock.is_active(model)]
        return min(times, default=None)

    def _is_sole_host(self, worker: _Worker) -> bool:
        """Whether a model has work, is loaded on this worker only, and would take long to load
        again."""
        return any(
            self._load_ms(model, (version,)) > SLOW_LOAD_MS
            and self._clock.is_active(model)
            and len(self.loaded_on(model)) == 1
            for model, version in worker.used_ms
        )

    def _clear_lag(self, load_ms: int) -> float:
        """How far behind a model must be to justify such a load."""
        return self._rows_per_model(max(BEHIND_MS, 2 * load_ms))

    def _rows_per_model(self, in_ms: int) -> float:
        """The rows per weight that each model gets in `in_ms`, at the recent rate."""
        if not self._samples or self._samples[-1][0] - self._samples[0][0] < WARM_UP_MS:
            return math.inf
        at_ms, given = self._samples[0]
        return (self._rows_leased - given) / max(1, len(self._clock)) * in_ms / (self._samples[-1][0] - at_ms)

    def _spare_bytes(self, worker: _Worker, now_ms: int) -> int:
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
        known = (self._measured.get((model, version)) for version in versions)
        return max(one.load_ms if one is not None else DEFAULT_LOAD_MS for one in known)

    def _set_models(self, node: NodeId, worker: _Worker, used_ms: dict[Key, int]) -> None:
        before, now = {key[0] for key in worker.used_ms}, {key[0] for key in used_ms}
        for model in before - now:
            self._loaded_on[model].discard(node)
            if not self._loaded_on[model]:
                del self._loaded_on[model]
        for model in now - before:
            self._loaded_on[model].add(node)
        worker.used_ms = used_ms
