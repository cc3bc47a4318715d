# Tracks which models a worker has loaded, and chooses which to evict when memory is short.
#
# Rule 1: A model needs the memory of its processes. Until that is measured, it is estimated from
#         the size of its files. A loaded model's need never falls, so that decisions are stable.
# Rule 2: Models without tasks here are evicted first, least recently used first. A model with tasks
#         stays for ten times its load time. Then it drains: new tasks wait, and it is unloaded when
#         the running ones are done.
# Rule 3: If nothing else is left to evict, a load is always attempted, unless the model is known to
#         need more than the limit that the user set.
# Rule 4: A model's memory is reserved from before its load until it is unloaded. The replacement of
#         a dead process needs no new reservation, so it never waits.
# Rule 5: A model that the scheduler wants kept is evicted last, one process at a time. It is
#         reloaded only into unused memory, so it and a task's model never evict each other in turn.
# Rule 6: Once an online request has waited REQUEST_WAIT_MS for its model, the models that block it
#         stay only as long as they took to load.
# Rule 7: A stepwise model stays while it has online requests, since each may take minutes.
# Rule 8: Each GPU is a second budget, with the same order of eviction. A model for a GPU has one
#         process, on the device that has the most room when it is loaded.
# Rule 9: An app's only process in the cluster is evicted after all others, since its state is lost.
# Rule 10: A caller may be waiting for the target of its link. So that target neither evicts nor
#          waits for callers in use, and may exceed the limit instead, if it fits beside each of its
#          own. A caller evicts its targets last.
# Rule 11: A container on reserved GPUs is never evicted. Other models have what it leaves of them.
from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple, TypeAlias

import msgspec

from idunno.base.errors import ModelFailed, NoRoom, NotReady
from idunno.models.hosted.devices import WHOLE, DeviceUse, Gpu, estimate_gpu_memory
from idunno.scheduler.core.placement.load_costs import MEMORY_BASE, estimate_memory, format_size, residency_ms
from idunno.worker.core.held_model import ONLINE_MS, Model, ProcessRecord

NEED_STEP: Final = 1.1
"""Needs are rounded up to the next power of this, so that small changes do not count."""
MEASURED_MAX: Final = 10_000
"""Versions whose measured need is kept. An older one is estimated when it is assigned again."""
REQUEST_WAIT_MS: Final = 1_000
RESIDENCY_MIN_MS: Final = 200
"""The minimum residency under rule 6: enough for the requests that waited for that model."""
CALLER_MS: Final = 60_000
"""A caller counts as in use for this long after a request began, since its end is not reported."""

Key: TypeAlias = tuple[str, int]  # model, version


class Step(NamedTuple):
    """What to do next for a model that is to be loaded."""

    can_load: bool = False  # add the record of its process now
    unload: tuple[Key, ...] = ()  # unload these, then call again
    spare: tuple[Key, ...] = ()  # end a process of each of these, then call again
    again_ms: int | None = None  # otherwise call again at this time, or when a task has ended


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
        self.models: dict[Key, Model] = {}
        self.resident: dict[Key, Model] = {}  # those with processes: few, of perhaps thousands
        self.versions: dict[str, list[Key]] = {}  # the keys of `models`, by name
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
        self.drop(key)
        self.models[key] = model
        self.versions.setdefault(key[0], []).append(key)

    def drop(self, key: Key) -> None:
        """The model is not held any more, and has no process."""
        self.resident.pop(key, None)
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
        if not model.is_loaded or model.draining:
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
        model = self.models[key]
        if model.gpu_need and self._gpu_room(key)[0] is None:
            raise NotReady(f"containers have reserved the GPUs of this worker, and leave no room for {key[0]}")
        step = self._plan_gpu_eviction(key, now_ms)
        step = step or self._plan_eviction(key, self._free_bytes(available) - model.need, now_ms)
        return step or Step(can_load=True)  # there is room, or nothing else can be unloaded

    def waiting_callers(self, key: Key, now_ms: int) -> list[Key]:
        """All callers in use, if one of them calls this model: they may wait for each other."""
        callers = [
            other
            for other, one in self.resident.items()
            if other[0] != key[0]
            and (one.is_starting or one.tasks or now_ms - one.used_ms < CALLER_MS)
            and self._targets(other[0])
        ]
        return callers if any(key[0] in self._targets(name) for name, _ in callers) else []

    def why_not_beside_caller(self, key: Key, now_ms: int) -> str:
        """Why rule 10 does not let the model load; "" if it does."""
        model, callers = self.models[key], self.waiting_callers(key, now_ms)
        is_full = sum(self.models[other].reserved for other in callers) > self.limit
        for other in callers:
            is_too_large = model.is_measured and model.need + self.models[other].need > self.limit
            if key[0] in self._targets(other[0]) and (is_full or is_too_large):
                return (
                    f"{key[0]} ({format_size(model.need)}) does not fit beside its caller {other[0]}, since this "
                    f"worker has {format_size(self.limit)} for models, and holds {self.describe_usage()}: "
                    "raise model_memory in node.toml, or add a worker"
                )
        return ""

    def idle_victims(self, key: Key, now_ms: int, available: int) -> tuple[Key, ...]:
        """The unused models to evict so that a kept one can have another process. Empty if it fits
        already, or if evicting them would not be enough."""
        left, victims = self._free_bytes(available) - self.models[key].need, list[Key]()
        gpu, gpu_left = self._gpu_room(key)
        for other, _ in self._eviction_order(key, now_ms):
            one = self.models[other]
            has_tasks = one.tasks > 0 or now_ms - one.task_ms < ONLINE_MS or one.has_open_calls(now_ms)
            helps = left < 0 or (gpu_left < 0 and one.gpu is gpu)
            stays = has_tasks or one.is_single or other[0] in self._targets(key[0])
            if helps and not stays and (one.was_kept or not self._is_busy(other, now_ms)):
                victims.append(other)
                left += one.reserved
                gpu_left += one.gpu_need if one.gpu is gpu else 0
        return tuple(victims) if min(left, gpu_left) >= 0 else ()

    @property
    def is_over_limit(self) -> bool:
        """Whether several models are loaded, and together exceed the limit or a GPU."""
        loaded = [one.reserved for one in self.resident.values()]
        return len(loaded) > 1 and (sum(loaded) > self.limit or any(self._gpu_free(gpu) < 0 for gpu in self.gpus))

    def shrink(self, key: Key, now_ms: int) -> Step | None:
        """The next step after `key` turned out to need more memory than estimated; None: done."""
        if key in self.resident and (step := self._plan_gpu_eviction(key, now_ms)):
            return step
        return self._plan_eviction(key, self.limit - sum(one.reserved for one in self.models.values()), now_ms)

    def _plan_gpu_eviction(self, key: Key, now_ms: int) -> Step | None:
        gpu, left = self._gpu_room(key)
        return self._plan_eviction(key, left, now_ms, gpu)

    def _plan_eviction(self, key: Key, left: int, now_ms: int, gpu: Gpu | None = None) -> Step | None:
        """If `left` is negative, plan to free that many bytes without unloading `key`: of `gpu`, or
        else of the machine."""
        if left >= 0:
            return None
        rivals = {other: one for other, one in self.models.items() if gpu in (None, one.gpu) and not one.is_pinned}
        for caller in self.waiting_callers(key, now_ms):
            rivals.pop(caller, None)
        spare: list[Key] = []
        for other, one in rivals.items():
            if left < 0 and one.processes > max(1, one.tasks, one.kept):
                spare.append(other)
                left += one.need
        if spare:
            return Step(spare=tuple(spare))
        victims: list[Key] = []
        for other, since_ms in self._eviction_order(key, now_ms):
            if left >= 0:
                break
            if other not in rivals:
                continue
            if self.models[other].processes > max(1, self.models[other].tasks):
                if victims:
                    break
                return Step(spare=(other,))
            if since_ms > now_ms:
                return Step(again_ms=since_ms)
            victims.append(other)
            left += rivals[other].reserved if gpu is None else rivals[other].gpu_need
        busy = [self.models[other] for other in victims if self.models[other].tasks]
        for one in busy:
            one.draining = True
        if victims:
            return Step() if busy else Step(unload=tuple(victims))
        others = (one for other, one in rivals.items() if other != key)
        return Step() if any(one.is_starting or one.count("stopping") for one in others) else None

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
        return self._plan_eviction(key, self._gpu_free(gpu), now_ms, gpu)

    def cancel_draining(self) -> None:
        for model in self.resident.values():
            model.draining = False

    def fits(self, key: Key, available: int) -> bool:
        """Whether the model can be loaded, or have one process more, without unloading another."""
        model = self.models[key]
        if model.gpu_need and (key in self.resident or self._gpu_room(key)[1] < 0):
            return False
        return self._free_bytes(available) >= model.need

    def displaces(self, key: Key, available: int) -> bool:
        """Whether another version of the model cannot fit beside this one, whatever is evicted."""
        most = self._free_bytes(available) + sum(one.reserved for other, one in self.models.items() if other != key)
        versions = (one for other, one in self.models.items() if other[0] == key[0] and other != key)
        new = self.models[key]
        gpu_most = max((gpu.device.memory_bytes - new.gpu_need * (gpu is new.gpu) for gpu in self.gpus), default=0)
        return any(not one.processes and (one.need > most or one.gpu_need > gpu_most) for one in versions)

    def on_records_changed(self, key: Key) -> None:
        model = self.models[key]
        if not model.processes:
            model.draining = False
        if not model.records:
            self.resident.pop(key, None)
        elif key not in self.resident:
            model.gpu = self._gpu_room(key)[0]
            self.resident[key] = model

    def on_loaded(self, key: Key, now_ms: int, load_ms: int, *, is_stepwise: bool = False) -> None:
        model = self.models[key]
        model.is_stepwise = is_stepwise
        model.load_unreported, model.was_kept = True, False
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
        report = [(key, one) for key, one in self.models.items() if one.is_loaded or one.load_unreported]
        for _, one in report:
            one.load_unreported = False
        return report

    def room(self, available: int) -> int:
        """The bytes that another model can have without unloading any."""
        return max(0, self._free_bytes(available))

    def describe_usage(self) -> str:
        """The loaded models with their sizes, for error messages."""
        loaded = [f"{model} ({format_size(one.reserved)})" for (model, _), one in self.models.items() if one.processes]
        return ", ".join(loaded[:8]) + (f" and {len(loaded) - 8} more" if len(loaded) > 8 else "")

    # -- inside ------------------------------------------------------------------------------------

    def _free_bytes(self, available: int) -> int:
        used = sum(one.reserved for one in self.resident.values())
        loading_bytes = sum(one.need for one in self.resident.values() if one.processes and not one.is_loaded)
        return min(self.limit - used, available - loading_bytes)

    def _gpu_free(self, gpu: Gpu) -> int:
        return self._unclaimed(gpu) - sum(one.gpu_need for one in self.resident.values() if one.gpu is gpu)

    def _unclaimed(self, gpu: Gpu) -> int:
        return max(0, gpu.device.memory_bytes - self._claimed[gpu.device.id])

    def _gpu_room(self, key: Key) -> tuple[Gpu | None, int]:
        """The GPU that the model has or would get, and the bytes that it leaves there."""
        model = self.models[key]
        if key in self.resident and model.gpu is not None:
            return model.gpu, self._gpu_free(model.gpu)
        large_enough = (gpu for gpu in self.gpus if 0 < model.gpu_need <= self._unclaimed(gpu))
        gpu = max(large_enough, key=self._gpu_free, default=None)
        return gpu, (0 if gpu is None else self._gpu_free(gpu)) - model.gpu_need

    def _is_busy(self, key: Key, now_ms: int) -> bool:
        one = self.models[key]
        return one.tasks > 0 or one.kept > 0 or one.is_single or now_ms - one.online_ms < ONLINE_MS

    def _eviction_order(self, key: Key, now_ms: int) -> Iterator[tuple[Key, int]]:
        """The loaded models in eviction order, each with the earliest time at which it may go."""
        found = []
        request_times = [one.requested_ms for one in self.models.values() if one.requested_ms is not None]
        callers, targets = self.waiting_callers(key, now_ms), self._targets(key[0])
        for other, one in self.models.items():
            if other == key or not one.processes or one.is_starting or one.is_pinned or other in callers:
                continue
            if not self._is_busy(other, now_ms):
                found.append((0, one.used_ms, now_ms, other))
            else:
                until_ms = one.loaded_ms + residency_ms(one.load_ms)
                if not one.tasks and not one.kept:  # the end of its requests is not reported
                    until_ms = min(until_ms, one.online_ms + ONLINE_MS)
                if request_times:
                    earliest_ms = one.loaded_ms + max(RESIDENCY_MIN_MS, one.load_ms)
                    until_ms = min(until_ms, max(min(request_times) + REQUEST_WAIT_MS, earliest_ms))
                if has_open_calls := one.has_open_calls(now_ms):
                    until_ms = max(until_ms, one.online_ms + ONLINE_MS)
                found.append((3 if has_open_calls else 2 if one.kept else 1, until_ms, until_ms, other))
        found.sort()
        found.sort(key=lambda entry: (entry[-1][0] in targets, self.models[entry[-1]].is_single))
        for _, _, since_ms, other in found:
            yield other, since_ms
