# Decides which models' tasks a worker gets when it has not loaded all models that have work.
#
# Rule 1: A worker runs the models that it has loaded, and those that fit beside them. These are
#         ordered by virtual time, as if all models were loaded everywhere.
# Rule 2: It *switches* (evicts a model in use for another) if it gets no other task, or when its
#         turn is over: its models lead a waiting one by what turn_length.py allows. Nothing delays
#         that, because a cheap model gains in one second what others need many to make up.
# Rule 3: A model's workers count as service that it has had already. So the further it lags, the
#         more workers switch to it, and not all at once.
# Rule 4: A model that is loaded nowhere, and has just got work or is starved, need not lag for a
#         switch, as long as the worker's cooldown keeps its loads below a tenth of its time.
# Rule 5: A switching worker gets only the new model's tasks, so that the old one can be unloaded.
# Rule 6: A task that has failed goes to any worker that serves its model, loaded or not.
# Rule 7: A worker of a release that does not report what it has loaded counts as having loaded all.
from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Set
from typing import Final, NamedTuple

import msgspec

from idunno.base.ids import NodeId
from idunno.scheduler.core.common.messages import Key, LoadedModel
from idunno.scheduler.core.dispatch.fairness import WEIGHT_ONE, FairClock
from idunno.scheduler.core.dispatch.late_models import StarvedModels
from idunno.scheduler.core.dispatch.turn_length import WorkerSpeed, lead_max_ms
from idunno.scheduler.core.placement.gpu_budget import NO_GPUS, GpuBudget
from idunno.scheduler.core.placement.load_costs import estimate_memory, residency_ms

DEFAULT_LOAD_MS: Final = 200
"""The assumed load time of a model that no worker has loaded yet."""
CREDIT_MAX_MS: Final = 10_000
"""The cap on cooldown credit that a worker saves up, which allows several switches in a row."""
WORKERS_WORTH: Final = 2
"""Rule 3: all workers together count as this many times the lead that ends a turn."""
CREDIT_LEADS: Final = 6
"""A waiting model keeps what it is owed up to this many times the lead that ends a turn: more than
rule 3 and a load add to it."""
CHECK_MS: Final = 20
"""Minimum interval between checks whether all models still fit: a worker may get a thousand tasks a
second."""
ROUND_KEPT_MS: Final = 3_000
"""Until its next poll, a worker that has switched seems to have both models loaded. So turns are
over only when all models have fitted for this long."""
DEFER_MS: Final = 500
"""How long tasks are left to workers that have the model loaded. These poll within 0.25 s, unless
their tasks are long."""
LONG_AGO_MS: Final = 1_000_000
MEASURED_MAX: Final = 10_000
"""Versions whose measurements are kept. One that is still loaded is reported again."""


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


class _Round(NamedTuple):
    """The models with work that take turns on a worker."""

    loads_ms: dict[str, int]
    lead_max: float  # in rows per weight
    workers: float  # that run these models


class _Worker(msgspec.Struct):
    cooldown_ms: int  # when its cooldown ends
    checked_ms: int = 0  # when it was last checked whether all models with work fit
    memory: int = 0  # bytes for models
    room: int = 0  # free bytes
    used: int = 0  # bytes of all its model processes
    reported: set[Key] = msgspec.field(default_factory=set)  # what it has loaded, as it reports
    used_ms: dict[Key, int] = msgspec.field(default_factory=dict)
    """The models that are loaded, or that it was handed tasks of since its last poll, each with the
    time until which it was seen to have tasks."""
    held: set[Key] = msgspec.field(default_factory=set)  # the models of its tasks
    incoming: set[Key] = msgspec.field(default_factory=set)  # the models that it is switching to
    running: frozenset[str] = frozenset()  # the models of `incoming`, or else those of `used_ms`
    round: _Round | None = None  # None: all models with work fit
    round_ms: int = 0  # when that was found
    idle_ms: int | None = None  # since when it has no task


class ModelSwitching:
    """Times are in ms of one steady clock."""

    def __init__(
        self,
        clock: FairClock[str],
        ready: Callable[[str], int],
        file_bytes: Callable[[str, int], int],
        gpus: GpuBudget = NO_GPUS,
    ) -> None:
        """`ready`: returns how many tasks of a model are ready. `file_bytes`: returns the size of
        the files of a model's version."""
        self._clock, self._ready, self._file_bytes = clock, ready, file_bytes
        self._gpus = gpus
        self.starved = StarvedModels(clock, self.query_us)
        self._workers: dict[NodeId, _Worker] = {}
        self._loaded_on: defaultdict[str, set[NodeId]] = defaultdict(set)  # which workers have a model in `used_ms`
        self._measured: dict[Key, LoadedModel] = {}  # as some worker has measured it
        self._running_on: Counter[str] = Counter()  # how many workers have a model in `running`
        self._task_rows: dict[str, float] = {}  # per weight, of the last task of each model that has more
        self._deferred_ms: dict[str, int] = {}  # since when tasks are left to those that have the model loaded
        self.again_ms: int | None = None  # when `choices` may have more for an idle worker
        self._speed = WorkerSpeed()
        self._tick_ms: int | None = None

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
        while len(self._measured) > MEASURED_MAX:
            del self._measured[next(iter(self._measured))]
        reported = {(one.model, one.version) for one in loaded if not one.is_gone}
        now_used = dict.fromkeys(worker.held.union(held), now_ms)
        used_ms = {key: now_used.get(key) or worker.used_ms.get(key, 0) for key in reported.union(held)}
        worker.held, worker.reported, worker.memory, worker.room = set(held), reported, memory, room
        worker.used = sum(one.memory * one.processes for one in loaded if not one.is_gone)
        worker.incoming = (worker.incoming & worker.held) - reported
        self._set_models(node, worker, used_ms)
        if held:
            worker.idle_ms = None
        elif worker.idle_ms is None:
            worker.idle_ms = now_ms

    def lost(self, node: NodeId) -> None:
        worker = self._workers.pop(node, None)
        if worker is not None:
            worker.incoming.clear()
            self._set_models(node, worker, {})

    def drop_model(self, model: str) -> None:
        for key in [key for key in self._measured if key[0] == model]:
            del self._measured[key]
        self.starved.drop_model(model)
        self._deferred_ms.pop(model, None)

    def on_lease(self, node: NodeId, key: Key, queries: float, now_ms: int) -> None:
        """The worker was handed a task of the model. `queries`: of the task, per weight."""
        self._deferred_ms.pop(key[0], None)
        self._task_rows[key[0]] = queries
        if not self._clock.is_active(key[0]):
            del self._task_rows[key[0]]
        worker = self._workers.get(node)
        if worker is None:
            return
        worker.idle_ms = None
        if key not in worker.used_ms:
            load_ms = self._load_ms(key[0], key[1:])
            cost_ms = load_ms + residency_ms(load_ms)
            since_ms = max(worker.cooldown_ms, now_ms - max(CREDIT_MAX_MS, 2 * cost_ms))
            worker.cooldown_ms = min(since_ms, now_ms + CREDIT_MAX_MS) + cost_ms
            if self.need(key) <= self._spare_bytes(worker, now_ms) and self._fits_gpu(node, key, now_ms):
                worker.room -= self.need(key)
            else:
                worker.incoming.add(key)
            self._set_models(node, worker, worker.used_ms | {key: now_ms})
        worker.held.add(key)
        worker.used_ms[key] = now_ms

    def on_done(self, node: NodeId, key: Key, queries: int) -> None:
        """The worker has completed a task of the model, with this many rows."""
        worker = self._workers.get(node)
        if worker is None:
            return
        if worker.incoming:
            worker.incoming.discard(key)
        else:
            self._speed.on_work(queries * self.query_us(*key) / 1000)

    def tick(self, now_ms: int) -> None:
        """Call this about once a second."""
        workers = self._workers.values()
        if self._tick_ms is not None:
            self._speed.on_busy(now_ms - self._tick_ms, sum(bool(one.held) and not one.incoming for one in workers))
        self._tick_ms = now_ms
        self._task_rows = {model: rows for model, rows in self._task_rows.items() if self._clock.is_active(model)}
        # A model that waits for its turn must not lose what it is owed meanwhile.
        self._clock.credit = CREDIT_LEADS * max((one.round.lead_max for one in workers if one.round), default=0.0)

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

    def taking_turns(self) -> dict[str, int]:
        """The load times of the models with work that take turns, on the worker where their sum is
        largest. Empty if all fit."""
        rounds = (one.round.loads_ms for one in self._workers.values() if one.round is not None)
        active = ({model: ms for model, ms in loads_ms.items() if self._clock.is_active(model)} for loads_ms in rounds)
        return max((one for one in active if len(one) > 1), key=lambda one: sum(one.values()), default={})

    def has(self, node: NodeId, model: str) -> bool:
        """Whether the worker has some version of the model loaded."""
        return node not in self._workers or node in self.loaded_on(model)

    def has_room(self, node: NodeId, model: str, version: int) -> bool:
        """Whether the worker can load the version without unloading others."""
        worker = self._workers.get(node)
        key = model, version
        return worker is None or (self.need(key) <= worker.room and self._gpus.fits(node, key, worker.used_ms))

    def loaded(
        self, node: NodeId, ready: Mapping[str, Collection[int]], order: list[str], now_ms: int
    ) -> Iterator[Choice]:
        """As `choices`, but only what the worker has loaded."""
        worker = self._workers.get(node)
        for model in order if worker is None or (worker.used_ms and not worker.incoming) else ():
            versions = [one for one in ready.get(model, ()) if worker is None or (model, one) in worker.used_ms]
            if versions and not self._turn_is_over(worker.round if worker else None, model):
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
            key = model, version
            return key in worker.used_ms or (self.need(key) <= spare and self._fits_gpu(node, key, now_ms))

        waiting: dict[str, Collection[int]] = {}
        if worker.round is not None or worker.idle_ms is not None or now_ms >= worker.checked_ms + CHECK_MS:
            worker.checked_ms = now_ms
            for model in order:
                if without_room := [one for one in ready.get(model, ()) if not fits(model, one)]:
                    waiting[model] = without_room
        turns = self._round(worker, waiting)
        if turns is not None or now_ms >= worker.round_ms + ROUND_KEPT_MS:
            worker.round, worker.round_ms = turns, now_ms
        if worker.incoming:
            for model, version in sorted(worker.incoming):
                if not self._turn_is_over(turns, model):
                    yield Choice(model, (version,))
            return
        if turns is not None:
            yield from self._due_switches(worker, turns, waiting, now_ms)
        for model in order:
            versions = ready.get(model, ())
            near = [version for version in versions if fits(model, version)]
            if near:
                yield Choice(model, near, only_failed=self._defers(worker, node, model, now_ms))
            if len(near) < len(versions):
                yield Choice(model, versions, only_failed=True)
        if worker.idle_ms is not None:
            for model, versions in waiting.items():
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

    def _round(self, worker: _Worker, waiting: Mapping[str, Collection[int]]) -> _Round | None:
        """`waiting`: the versions with work for which the worker has no room."""
        if not waiting and not worker.incoming:
            return None
        models: dict[str, Collection[int]] = {m: (v,) for m, v in worker.used_ms if self._clock.is_active(m)}
        models.update(waiting)
        if len(models) < 2:
            return None
        loads_ms = {model: self._load_ms(model, versions) for model, versions in models.items()}
        workers = max(1.0, sum(self._running_on[model] for model in models) / max(1, len(worker.running)))
        costs_us = {model: max(self.query_us(model, one) for one in versions) for model, versions in models.items()}
        unknown_us = max(1, *costs_us.values())
        # What it costs to advance all models by one row per weight.
        row_ms = sum(self._clock.weight(m) * (cost or unknown_us) for m, cost in costs_us.items()) / WEIGHT_ONE / 1000
        lead_ms = lead_max_ms(sum(loads_ms.values()), len(models), workers)
        return _Round(loads_ms, lead_ms * workers * self._speed.speed / row_ms, workers)

    def _due_switches(
        self, worker: _Worker, turns: _Round, waiting: Mapping[str, Collection[int]], now_ms: int
    ) -> Iterator[Choice]:
        """The models to which the worker should switch, although it has other work."""
        own = [model for model, _ in worker.used_ms if self._clock.is_active(model)]
        if not own:
            return
        least = min(map(self._clock.time, own))
        for model, versions in waiting.items():
            if all(self._is_due(turns, model, one) for one in own):
                yield Choice(model, versions)
        if now_ms >= worker.cooldown_ms:
            for model, versions in waiting.items():
                is_new = model not in self._task_rows and self._clock.time(model) <= least
                if not self.loaded_on(model) and (is_new or model in self.starved):
                    yield Choice(model, versions)

    def _turn_is_over(self, turns: _Round | None, running: str) -> bool:
        return turns is not None and any(
            self._clock.is_active(model) and self._is_due(turns, model, running) for model in turns.loads_ms
        )

    def _is_due(self, turns: _Round, model: str, running: str) -> bool:
        """Whether a worker should leave `running` for `model`."""
        lead = self._clock.time(running) - self._clock.time(model)
        if lead <= 0:
            return False
        more_workers = self._running_on[running] - 1 - self._running_on[model]
        lead += WORKERS_WORTH * turns.lead_max * more_workers / turns.workers
        # The turn ends with the task that brings the lead closest to its limit.
        return lead + self._task_rows.get(running, 0.0) / 2 > turns.lead_max

    def _spare_bytes(self, worker: _Worker, now_ms: int) -> int:
        """The memory that another model can have without unloading one that has work, or had some a
        moment ago."""
        return worker.room + sum(self.need(key) for key in worker.used_ms if self._is_unused(worker, key, now_ms))

    def _fits_gpu(self, node: NodeId, key: Key, now_ms: int) -> bool:
        """As `_spare_bytes`, for the worker's GPUs."""
        worker = self._workers[node]
        return self._gpus.fits(
            node, key, (other for other in worker.used_ms if not self._is_unused(worker, other, now_ms))
        )

    def _is_unused(self, worker: _Worker, key: Key, now_ms: int) -> bool:
        has_work = key in worker.held or self._clock.is_active(key[0])
        return not has_work and now_ms >= worker.used_ms[key] + self._load_ms(key[0], key[1:])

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
        running = frozenset(key[0] for key in worker.incoming or used_ms)
        if running != worker.running:
            self._running_on -= Counter(worker.running)
            self._running_on += Counter(running)
            worker.running = running
