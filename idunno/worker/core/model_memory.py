# Accounts for the memory of a worker's models, and finds out how much must be freed. eviction.py
# chooses the processes that give it.
#
# Rule 1: A process counts as what it is measured to hold, but at least as its model's need: its
#         size after a load or task, or else an estimate from its files. The need never falls, so
#         that decisions are stable. A new process is expected to grow as its predecessors did.
# Rule 2: A process's memory is reserved from before its start until its exit. The replacement of a
#         dead process needs no new reservation, so it never waits.
# Rule 3: If nothing else is left to evict, a load is always attempted, unless the model is known to
#         need more than the limit that the user set.
# Rule 4: A reservation may count on the stops under way, but its process starts only when that
#         memory is free. So a slow stop delays only the load that needs it.
# Rule 5: A model that the scheduler wants kept is reloaded only into unused memory, so it and a
#         task's model never evict each other in turn.
# Rule 6: Growth ends an app with state only above a limit that the user set, and never the last
#         model. When the machine itself runs out, the memory guard acts.
# Rule 7: A version that is being replaced, or only finishes its tasks, ends no app's state to load.
# Rule 8: Each GPU is a second budget, with the same order of eviction. A model for a GPU has one
#         process, on the device that has the most room when it is loaded.
# Rule 9: A caller may be waiting for the target of its link. So that target neither evicts nor
#         waits for callers in use, and may exceed the limit instead, if it fits beside each of its
#         own.
# Rule 10: A container on reserved GPUs is never evicted. Other models have what it leaves of them.
from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

import msgspec

from idunno.base.errors import ModelFailed, NoRoom, NotReady
from idunno.models.hosted.devices import WHOLE, DeviceUse, Gpu, estimate_gpu_memory
from idunno.scheduler.core.placement.load_costs import MEMORY_BASE, estimate_memory, format_size
from idunno.worker.core import eviction
from idunno.worker.core.eviction import WAIT, Step, Victim
from idunno.worker.core.held_model import ONLINE_MS, Model, ProcessRecord
from idunno.worker.core.held_model import Key as Key

NEED_STEP: Final = 1.1
"""Needs are rounded up to the next power of this, so that small changes do not count."""
MEASURED_MAX: Final = 10_000
"""Versions whose measured need is kept. An older one is estimated when it is assigned again."""
CALLER_MS: Final = 60_000
"""A caller counts as in use for this long after a request began, since its end is not reported."""
MARGIN_BYTES_MAX: Final = 200 * 10**6
"""Stateless models give way so that the machine has this much left, or an eighth of the limit. The
memory guard acts when nothing is, and a spare process or the gateway takes some unannounced."""


class ModelMemory:
    """Times are in ms of one steady clock. `limit`: bytes for all models. `strict`: the user set
    the limit, so a model that is known to need more is refused. `targets`: those of its links."""

    def __init__(
        self,
        limit: int,
        *,
        strict: bool,
        gpus: Sequence[Gpu] = (),
        targets: Callable[[str], Sequence[str]] = lambda model: (),
    ) -> None:
        self.gpus, self._targets = gpus, targets
        self.limit, self._strict = limit, strict
        self.margin = min(MARGIN_BYTES_MAX, limit // 8)
        self.models: dict[Key, Model] = {}
        self.resident: dict[Key, Model] = {}  # those with processes: few, of perhaps thousands
        self.versions: dict[str, list[Key]] = {}  # the keys of `models`, by name
        self._unreported: dict[Key, Model] = {}  # loaded since the last report
        self._measured_needs: dict[Key, int] = {}  # also of models that are no longer assigned
        self._claimed = Counter[str]()  # the bytes of each card that containers have now

    # -- what is held here -------------------------------------------------------------------------

    def hold(
        self,
        key: Key,
        file_bytes: int,
        records: Sequence[ProcessRecord] = (),
        *,
        on_gpu: bool = False,
        is_pinned: bool = False,
    ) -> None:
        """This worker may load the model from now on. `records`: as in Model."""
        known = self._measured_needs.get(key)
        model = Model(known or estimate_memory(file_bytes), records, is_measured=known is not None, is_pinned=is_pinned)
        model.gpu_need = estimate_gpu_memory(file_bytes) if on_gpu else 0
        for one in map(self.models.__getitem__, self.versions.get(key[0], ())):
            if one.asked_ms is not None and one.asked_ms >= (model.asked_ms or 0):
                model.asked_ms, model.pause_ms = one.asked_ms, one.pause_ms
            if one.is_measured and not model.is_measured:  # a new version is mostly as large as the last
                model.last_bytes = one.need
        self.drop(key)
        self.models[key] = model
        self.versions.setdefault(key[0], []).append(key)

    def drop(self, key: Key) -> None:
        """The model is not held any more, and has no process."""
        self.resident.pop(key, None)
        self._unreported.pop(key, None)
        if self.models.pop(key, None) is not None:
            self.versions[key[0]].remove(key)
            if not self.versions[key[0]]:
                del self.versions[key[0]]

    def begin(self, key: Key, now_ms: int) -> bool:
        """A task needs the model. Returns False if it must be loaded first; then call this
        again."""
        model = self.models[key]
        model.used_ms = model.task_ms = now_ms
        self.on_asked(key, now_ms)
        if not model.is_loaded or model.draining or any(one.is_sleep_pending for one in model.records):
            return False
        model.tasks += 1
        return True

    def end(self, key: Key, now_ms: int) -> None:
        """A task has finished using the model."""
        model = self.models[key]
        model.tasks -= 1
        model.used_ms = model.task_ms = now_ms
        self.on_asked(key, now_ms)

    def on_request_served(self, key: Key, at_ms: int) -> None:
        model = self.models.get(key)
        if model is not None:
            model.online_ms, model.used_ms = at_ms, max(model.used_ms, at_ms)

    def on_asked(self, key: Key, at_ms: int) -> None:
        model = self.models[key]
        before_ms = at_ms if model.asked_ms is None else model.asked_ms
        model.asked_ms, model.pause_ms = max(before_ms, at_ms), max(model.pause_ms, at_ms - before_ms)

    def on_request_waiting(self, key: Key, now_ms: int) -> None:
        model = self.models[key]
        if not model.is_loaded and model.requested_ms is None:
            model.requested_ms = now_ms

    def keep(self, key: Key, processes: int) -> None:
        model = self.models[key]
        model.was_kept = not processes and model.is_loaded and (model.was_kept or model.kept > 0)
        model.kept = processes

    # -- loading -----------------------------------------------------------------------------------

    def make_room(self, key: Key, now_ms: int, available: int) -> Step:
        """The next step towards loading the model. `available`: the machine's free memory. Raises
        ModelFailed if the model can never be loaded here, and NotReady if not beside a caller."""
        self.check_limit(key)
        if why := self.why_not_beside_caller(key, now_ms):
            raise NotReady(why)
        gpu, gpu_left = self._gpu_room(key)
        if self.models[key].gpu_need and gpu is None:
            raise NotReady(f"containers have reserved the GPUs of this worker, and leave no room for {key[0]}")
        step = self._plan_load(key, -gpu_left, now_ms, gpu)
        if step is None:
            needed = self.models[key].need - self._free_later(available)
            wanted = self.size_of_next(key) - self._free_later(available - self.margin)
            step = self._plan_load(key, wanted, now_ms, expected=wanted - needed)
        return Step(can_load=True) if step is None else step  # there is room, or nothing else can go

    def size_to_reserve(self, key: Key, available: int) -> int:
        """The bytes for a load that `make_room` has allowed. It may have no room to grow."""
        return max(self.models[key].need, min(self.size_of_next(key), self._free_later(available)))

    def size_of_next(self, key: Key) -> int:
        """The bytes that a further process of the model is expected to grow to."""
        model = self.models[key]
        grown = max([model.last_bytes, *(one.measured_bytes for one in model.records if one.state == "serving")])
        return max(model.need, min(grown, self.limit))

    def may_start(self, key: Key, process: ProcessRecord, now_ms: int, available: int) -> bool:
        """Whether a process that waits has its memory. A target need not, since a caller that stops
        may be waiting for it."""
        model = self.models[key]
        has_room = self._free_now(available - self.margin) >= model.bytes_of(process)
        has_gpu = model.gpu is None or self._gpu_free(model.gpu) >= 0
        return has_gpu and (has_room or bool(self.waiting_callers(key, now_ms)))

    @property
    def has_leaving(self) -> bool:
        """Whether a stop with a deadline is under way."""
        return any(process.is_leaving for one in self.resident.values() for process in one.records)

    def waiting_callers(self, key: Key, now_ms: int) -> list[Key]:
        """All callers in use, if one of them calls this model: they may wait for each other."""
        callers = [other for other in self._callers_in_use(now_ms) if other[0] != key[0]]
        return callers if any(key[0] in self._targets(name) for name, _ in callers) else []

    def why_not_beside_caller(self, key: Key, now_ms: int) -> str:
        """Why rule 9 does not let the model load; "" if it does."""
        model, callers = self.models[key], self.waiting_callers(key, now_ms)
        is_full = sum(self.models[other].staying_bytes for other in callers) > self.limit
        for other in callers:
            is_too_large = model.is_measured and model.need + self.models[other].need > self.limit
            if key[0] in self._targets(other[0]) and (is_full or is_too_large):
                return (
                    f"{key[0]} ({format_size(model.need)}) does not fit beside its caller {other[0]}, since this "
                    f"worker has {format_size(self.limit)} for models, and holds {self.describe_usage()}: "
                    "raise model_memory in node.toml, or add a worker"
                )
        return ""

    def idle_victims(self, key: Key, now_ms: int, available: int, size: int = 0) -> tuple[Key, ...]:
        """The unused models to evict so that a kept one can have another process. Empty if it fits
        already, or if evicting them would not be enough. `size`: as in `fits`."""
        size, available = self._terms(key, size, available)
        left, victims = self._free_later(available) - size, list[Key]()
        gpu, gpu_left = self._gpu_room(key)
        for other, _, _ in self._in_order(self._rivals_of(key, now_ms), now_ms, key):
            one = self.models[other]
            has_tasks = one.tasks > 0 or now_ms - one.task_ms < ONLINE_MS or one.has_open_calls(now_ms)
            helps = left < 0 or (gpu_left < 0 and one.gpu is gpu)
            stays = has_tasks or one.has_long_work or one.is_single or other[0] in self._targets(key[0])
            if helps and not stays and (one.was_kept or not one.is_busy(now_ms)):
                victims.append(other)
                left += one.staying_bytes
                gpu_left += one.gpu_need if one.gpu is gpu else 0
        return tuple(victims) if min(left, gpu_left) >= 0 else ()

    @property
    def is_over_limit(self) -> bool:
        """Whether several processes together exceed the limit or a GPU."""
        if sum(len(one.staying) for one in self.resident.values()) < 2:
            return False
        return self._staying_bytes() > self.limit or any(self._gpu_free_later(gpu) < 0 for gpu in self.gpus)

    def is_machine_short(self, available: int) -> bool:
        return self._machine_lacks(available) > 0

    def shrink(self, now_ms: int, available: int) -> Step | None:
        """The next step after processes have grown; None: done, or nothing may end."""
        rivals = self._rivals_of_growth(now_ms)
        for gpu in self.gpus:
            on_gpu = {key: one for key, one in rivals.items() if one.gpu is gpu}
            if step := self._plan_shrink(on_gpu, -self._gpu_free_later(gpu), now_ms, gpu):
                return step
        stateless = {key: one for key, one in rivals.items() if not one.is_single}
        missing = max(self._staying_bytes() - self.limit, self._machine_lacks(available))
        if step := self._plan_shrink(stateless, missing, now_ms):
            return step
        held = sum(one.measured_bytes for one in self.resident.values())
        soon = sum(one.measured_bytes for one in self._harmless_once_loaded(rivals))
        return self._plan_shrink(rivals, held - self.limit, now_ms, soon=soon) if self._strict else None

    def set_replaces(self, key: Key, old: Key) -> None:
        self.models[key].replaces = old
        if old in self.models and self.models[old].replaces == key:  # a rollback right after a deploy
            self.models[old].replaces = None

    def is_replaced(self, key: Key, loading: Key | None = None) -> bool:
        """Whether the version is about to end anyway. `loading`: as in `successors`."""
        return not self.models[key].is_assigned or bool(self.successors(key, loading))

    def successors(self, old: Key, loading: Key | None = None) -> list[Key]:
        """The versions that are loaded to replace this one, and `loading` if it is to be."""
        versions = self.versions.get(old[0], ())
        return [key for key in versions if self.models[key].replaces == old and (key == loading or self._stays(key))]

    def _plan_load(self, key: Key, missing: int, now_ms: int, gpu: Gpu | None = None, expected: int = 0) -> Step | None:
        """Plan to free bytes for this model: of `gpu`, or else of the machine. None: nothing is
        missing, or nothing can be freed. `expected`: as in eviction.plan. Raises NotReady if the
        model only finishes its tasks, and would end an app's state: they can run elsewhere."""
        if missing <= 0:
            return None
        rivals = {other: one for other, one in self._rivals_of(key, now_ms).items() if gpu in (None, one.gpu)}
        if spares_state := self.is_replaced(key) and any(one.is_single for one in rivals.values()):
            rivals = {other: one for other, one in rivals.items() if not one.is_single}
        order = self._in_order(rivals, now_ms, key)
        size_of = _measure_of(gpu)
        soon = sum(map(size_of, self._harmless_once_loaded(rivals, key)))
        step = eviction.plan(rivals, order, missing, now_ms, size_of=size_of, expected=expected, soon=soon)
        if step is not None or missing <= expected:
            return step
        if spares_state and not self.models[key].is_assigned:
            raise NotReady(f"model {key[0]} version {key[1]} is not held here any more")
        is_in_the_way = self.successors(key) or any(one.is_starting for one in rivals.values())
        return WAIT if is_in_the_way else None

    def _plan_shrink(
        self, rivals: Mapping[Key, Model], missing: int, now_ms: int, gpu: Gpu | None = None, soon: int = 0
    ) -> Step | None:
        if missing <= 0:
            return None
        order = self._in_order(rivals, now_ms)
        users = [one for one in self.resident.values() if gpu in (None, one.gpu) and one.staying and not one.is_pinned]
        may_end_all = bool(order) and len(order) == len(users)
        last = order[-1].key if may_end_all else None
        return eviction.plan(rivals, order, missing, now_ms, size_of=_measure_of(gpu), stays=last, soon=soon)

    def _harmless_once_loaded(self, rivals: Mapping[Key, Model], loading: Key | None = None) -> list[Model]:
        """The rivals that still start, and can then end with no loss of state. `loading`: as in
        `successors`."""
        starting = {key: one for key, one in rivals.items() if one.is_starting}
        return [one for key, one in starting.items() if not one.is_single or self.is_replaced(key, loading)]

    def _rivals_of(self, key: Key, now_ms: int) -> dict[Key, Model]:
        """The models whose memory a load of this one may take."""
        exempt = (key, *self.waiting_callers(key, now_ms))
        return {other: one for other, one in self.resident.items() if other not in exempt and not one.is_pinned}

    def _rivals_of_growth(self, now_ms: int) -> dict[Key, Model]:
        """Not a version that is about to serve, nor both ends of a link that is in use."""
        loaded, linked = {name for name, _ in self.resident}, set[str]()
        for caller, _ in self._callers_in_use(now_ms):
            if targets := loaded.intersection(self._targets(caller)):
                linked |= {caller, *targets}
        return {
            key: one
            for key, one in self.resident.items()
            if not (one.is_pinned or one.replaces in self.models or key[0] in linked)
        }

    def _in_order(self, rivals: Mapping[Key, Model], now_ms: int, loading: Key | None = None) -> list[Victim]:
        request_times = (one.requested_ms for one in self.models.values() if one.requested_ms is not None)
        return eviction.in_order(
            rivals,
            now_ms,
            requested_ms=min(request_times, default=None),
            replaced=[key for key in rivals if self.is_replaced(key, loading)],
            targets=self._targets(loading[0]) if loading else (),
        )

    def try_claim(self, gpus: Sequence[Gpu], share: int) -> bool:
        """Give a container these cards, or `share` of each, unless others still have too much."""
        for gpu in gpus:
            claimed = self._claimed[gpu.device.id]
            if claimed and claimed + (share or WHOLE) > gpu.device.memory_bytes:
                return False
        self._claimed.update({gpu.device.id: share or WHOLE for gpu in gpus})
        return True

    def unclaim(self, gpus: Sequence[Gpu], share: int) -> None:
        self._claimed.subtract({gpu.device.id: share or WHOLE for gpu in gpus})

    def vacate(self, key: Key, gpu: Gpu, now_ms: int) -> Step | None:
        """The next step that makes models leave what a container has claimed; None: done."""
        if step := self._plan_load(key, -self._gpu_free_later(gpu), now_ms, gpu):
            return step
        return WAIT if self._gpu_free(gpu) < min(0, self._gpu_free_later(gpu)) else None

    def drain(self, keys: Collection[Key], instead_of: Collection[Key] = ()) -> None:
        """As in Step."""
        for key in filter(self.resident.__contains__, (*instead_of, *keys)):
            self.resident[key].draining = key in keys

    def fits(self, key: Key, available: int, size: int = 0) -> bool:
        """Whether the model can be loaded, or have one process more, without unloading another.
        `size`: the bytes that are enough for a replacement, with no room to grow and no margin."""
        model = self.models[key]
        if model.gpu_need:
            gpu, left = self._gpu_room(key)
            if key in self.resident or gpu is None or min(left, self._gpu_free(gpu) - model.gpu_need) < 0:
                return False
        size, available = self._terms(key, size, available)
        return self.room(available) >= size

    def fits_later(self, key: Key, available: int, size: int = 0) -> bool:
        """Whether the stops under way leave room for that."""
        has_gpu = not self.models[key].gpu_need or (not self._stays(key) and self._gpu_room(key)[1] >= 0)
        size, available = self._terms(key, size, available)
        return has_gpu and self._free_later(available) >= size

    def displaces(self, key: Key, available: int) -> bool:
        """Whether another version of the model cannot fit beside this one, whatever is evicted."""
        others_bytes = sum(one.staying_bytes for other, one in self.resident.items() if other != key)
        most = self._free_later(available) + others_bytes
        versions = (self.models[other] for other in self.versions[key[0]] if other != key)
        new = self.models[key]
        gpu_most = max((gpu.device.memory_bytes - new.gpu_need * (gpu is new.gpu) for gpu in self.gpus), default=0)
        return any(not one.processes and (one.need > most or one.gpu_need > gpu_most) for one in versions)

    def on_records_changed(self, key: Key) -> None:
        model = self.models[key]
        if not model.processes:
            model.draining = False
        if model.is_loaded:
            model.requested_ms = None
        if not model.records:
            self.resident.pop(key, None)
        elif key not in self.resident:
            model.gpu = self._gpu_room(key)[0]
            self.resident[key] = model

    def on_loaded(self, key: Key, now_ms: int, load_ms: int, *, is_stepwise: bool = False) -> None:
        """Call this before its first process serves, which ends the wait of its requests."""
        model = self._unreported[key] = self.models[key]
        model.is_stepwise = is_stepwise
        model.was_kept = False
        model.load_ms, model.loaded_ms, model.used_ms = max(1, load_ms), now_ms, now_ms
        if model.requested_ms is not None:  # or the next load would evict it before it has responded
            model.online_ms, model.requested_ms = now_ms, None

    def record_need(self, key: Key, size: int) -> None:
        """A process of the model uses `size` bytes of private memory."""
        model, need = self.models.get(key), MEMORY_BASE // 10
        while need < size:
            need = int(need * NEED_STEP)
        if model is None or (model.is_measured and need <= model.need):
            return
        if not model.is_measured:
            model.last_bytes = 0  # it was that of another version
        model.need, model.is_measured = need, True
        self._measured_needs[key] = need
        if len(self._measured_needs) > MEASURED_MAX:
            del self._measured_needs[next(iter(self._measured_needs))]

    def record_gpu_use(self, key: Key, use: DeviceUse) -> DeviceUse:
        """Returns it with the memory that the model counts as. That never falls below the estimate,
        since a load runs only a few rows, and never exceeds the device, since other programs may
        have grown meanwhile."""
        model = self.models[key]
        assert model.gpu is not None
        model.gpu_need = max(model.gpu_need, min(use.memory_bytes, model.gpu.device.memory_bytes))
        return msgspec.structs.replace(use, memory_bytes=model.gpu_need)

    def on_restart(self, key: Key) -> None:
        """The model's only process has exited or failed to start, and is being replaced."""
        self.models[key].requested_ms = None

    def check_limit(self, key: Key) -> None:
        """Raises ModelFailed if the model is known to need more than the user allows."""
        model = self.models[key]
        if model.gpu_need and not self.gpus:
            raise ModelFailed("this worker has no usable GPU: see `idunno doctor`")
        if model.gpu_need > (most := max((gpu.device.memory_bytes for gpu in self.gpus), default=0)):
            raise ModelFailed(
                f"model {key[0]} needs about {format_size(model.gpu_need)} of GPU memory, and this worker has "
                f"{format_size(most)}: see gpu_memory in node.toml"
            )
        if self._strict and model.is_measured and model.need > self.limit:
            raise NoRoom(
                f"model {key[0]} needs {format_size(model.need)} of memory, and model_memory in node.toml "
                f"allows {format_size(self.limit)}"
            )

    # -- reports -----------------------------------------------------------------------------------

    def take_report(self) -> list[tuple[Key, Model]]:
        """The loaded models, and those that were loaded briefly since the last call."""
        report, self._unreported = self._unreported, {}
        report |= {key: one for key, one in self.resident.items() if one.is_loaded}
        return sorted(report.items())

    def room(self, available: int) -> int:
        """The bytes that another model can have without unloading any."""
        return max(0, min(self._free_now(available), self._free_later(available)))

    def describe_usage(self) -> str:
        """The loaded models with their sizes, for error messages."""
        sizes = ((name, max(one.staying_bytes, one.present_bytes)) for (name, _), one in self.resident.items())
        loaded = [f"{name} ({format_size(size)})" for name, size in sizes if size]
        return ", ".join(loaded[:8]) + (f" and {len(loaded) - 8} more" if len(loaded) > 8 else "")

    # -- inside ------------------------------------------------------------------------------------

    def _terms(self, key: Key, size: int, available: int) -> tuple[int, int]:
        """The bytes of a further process, and those of the machine that it may take."""
        return (size, available) if size else (self.size_of_next(key), available - self.margin)

    def _stays(self, key: Key) -> bool:
        return bool(self.models[key].staying)

    def _staying_bytes(self) -> int:
        return sum(one.staying_bytes for one in self.resident.values())

    def _leaving_bytes(self) -> int:
        records = (process for one in self.resident.values() for process in one.records)
        return sum(process.measured_bytes for process in records if process.is_leaving)

    def _free_now(self, available: int) -> int:
        """The bytes that no process has, or is about to take."""
        resident = self.resident.values()
        unfilled = sum(
            one.unfilled_bytes(process) for one in resident for process in one.staying if process.state != "waiting"
        )
        return min(self.limit - sum(one.present_bytes for one in resident), available - unfilled)

    def _free_later(self, available: int) -> int:
        """The same once the stops under way are over, and the processes that wait have started."""
        unfilled = sum(one.unfilled_bytes(process) for one in self.resident.values() for process in one.staying)
        return min(self.limit - self._staying_bytes(), available + self._leaving_bytes() - unfilled)

    def _machine_lacks(self, available: int) -> int:
        return self.margin - available - self._leaving_bytes()

    def _callers_in_use(self, now_ms: int) -> list[Key]:
        return [
            key
            for key, one in self.resident.items()
            if (one.is_starting or one.tasks or now_ms - one.used_ms < CALLER_MS) and self._targets(key[0])
        ]

    def _gpu_free(self, gpu: Gpu) -> int:
        return self._unclaimed(gpu) - sum(one.gpu_need for one in self.resident.values() if one.gpu is gpu)

    def _gpu_free_later(self, gpu: Gpu) -> int:
        staying = (one for one in self.resident.values() if one.gpu is gpu and one.staying)
        return self._unclaimed(gpu) - sum(one.gpu_need for one in staying)

    def _unclaimed(self, gpu: Gpu) -> int:
        return max(0, gpu.device.memory_bytes - self._claimed[gpu.device.id])

    def _gpu_room(self, key: Key) -> tuple[Gpu | None, int]:
        """The GPU that the model has or would get, and the bytes that it will leave there."""
        model = self.models[key]
        gpu = model.gpu
        if key not in self.resident:
            large_enough = (gpu for gpu in self.gpus if 0 < model.gpu_need <= self._unclaimed(gpu))
            gpu = max(large_enough, key=self._gpu_free_later, default=None)
        left = 0 if gpu is None else self._gpu_free_later(gpu)
        is_counted = gpu is not None and self._stays(key)
        return gpu, left - (0 if is_counted else model.gpu_need)


def _measure_of(gpu: Gpu | None) -> Callable[[Model], int]:
    """What the end of a model frees: of this GPU, or else of the machine."""
    return lambda one: one.staying_bytes if gpu is None else one.gpu_need
