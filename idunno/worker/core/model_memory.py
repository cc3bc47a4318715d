# Which models of a worker are loaded, and which are unloaded
# when another one needs their memory.
#
# Rule 1: A model needs the memory of its processes. Until that was measured it is guessed from the
#         size of its files. The need of a loaded model never falls, so that one measurement more
#         changes no decision.
# Rule 2: Models without tasks here are unloaded first, the longest unused one before all others. A
#         model that has tasks stays for ten times the time that it took to load. Then its
#         next tasks have to wait, and it is unloaded when the present ones are done.
# Rule 3: A model is always tried when nothing else is left to unload, unless it is known to need
#         more than the limit that the user set.
# Rule 4: The memory of a model is reserved from before it is loaded until it is unloaded. A process
#         that takes the place of a dead one needs no new reservation, so it never waits.
# Rule 5: A model that the scheduler wants kept goes last, one process after another. It comes back
#         only into memory that nobody else uses, so it and a task never push each other out.
# Rule 6: Once an online request has waited PATIENCE_MS for its model, the models that block it stay
# only as long as they took to load.
from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple, TypeAlias

import msgspec

from idunno.base.errors import ModelFailed
from idunno.scheduler.core.placement.load_costs import MEMORY_BASE, guessed_memory, in_words, stay_ms

STEP: Final = 1.1
"""Needs are rounded up to the next power of this, so that small changes do not count."""
ONLINE_MS: Final = 1_000
"""A model that served an online request this recently counts as having tasks."""
PATIENCE_MS: Final = 1_000
TURN_MS: Final = 200
"""The minimum residency under rule 6: enough for the requests that waited for that model."""

Key: TypeAlias = tuple[str, int]  # model, version


class Model(msgspec.Struct):
    need: int  # bytes of one process
    measured: bool = False
    processes: int = 0  # for which memory is reserved
    loading: bool = False
    is_news: bool = False  # it was loaded since the last report
    leaving: bool = False  # it is unloaded as soon as its present tasks are done
    tasks: int = 0  # that need it now
    waiting: int = 0  # tasks and requests that wait for its load, and begin as soon as that has ended
    task_ms: int = -ONLINE_MS  # when a task last needed it
    kept: int = 0  # processes that the scheduler wants
    is_dismissed: bool = False  # it was kept, and is not any more
    load_ms: int = 0  # how long the last load took
    loaded_ms: int = 0  # when it was loaded
    used_ms: int = 0  # when it was needed last
    online_ms: int = -ONLINE_MS  # when it last served an online request
    awaited_ms: int | None = None  # since when an online request has waited for it to load

    @property
    def is_loaded(self) -> bool:
        return self.processes > 0 and not self.loading

    @property
    def is_coming(self) -> bool:
        """Whether it has its memory, but those that it is loaded for have not begun yet."""
        return self.loading or (self.processes > 0 and self.waiting > 0)

    @property
    def reserved(self) -> int:
        return self.need * self.processes


class Step(NamedTuple):
    """What to do next for a model that is to be loaded."""

    loads: bool = False  # its memory is reserved now
    unload: tuple[Key, ...] = ()  # unload these, then call again
    spare: tuple[Key, ...] = ()  # end a process of each of these, then call again
    again_ms: int | None = None  # otherwise call again then, or when a task has ended


class ModelMemory:
    """Times are in ms of one steady clock. `limit`: bytes for all models. `strict`: the user set
    the limit, so a model that is known to need more is refused."""

    def __init__(self, limit: int, *, strict: bool) -> None:
        self.limit, self._strict = limit, strict
        self.models: dict[Key, Model] = {}
        self._needs: dict[Key, int] = {}  # measured, also of models that are not held any more

    # -- what is held here -------------------------------------------------------------------------

    def hold(self, key: Key, file_bytes: int) -> None:
        """This worker may load the model from now on."""
        known = self._needs.get(key)
        self.models[key] = Model(known or guessed_memory(file_bytes), measured=known is not None)

    def drop(self, key: Key) -> None:
        """The model is not held any more, and has no process."""
        self.models.pop(key, None)

    def begin(self, key: Key, now_ms: int) -> bool:
        """A task needs the model. Returns False if it has to be loaded first: call this again after
        that."""
        model = self.models[key]
        model.used_ms = model.task_ms = now_ms
        if not model.is_loaded or model.leaving:
            return False
        model.tasks += 1
        return True

    def end(self, key: Key, now_ms: int) -> None:
        """A task that had begun does not need the model any more."""
        model = self.models[key]
        model.tasks -= 1
        model.used_ms = model.task_ms = now_ms

    def online(self, key: Key, at_ms: int) -> None:
        """Record when the model last served an online request."""
        model = self.models.get(key)
        if model is not None:
            model.online_ms, model.used_ms = at_ms, max(model.used_ms, at_ms)

    def awaited(self, key: Key, now_ms: int) -> None:
        """An online request needs the model."""
        model = self.models[key]
        if not model.is_loaded and model.awaited_ms is None:
            model.awaited_ms = now_ms

    def keep(self, key: Key, processes: int) -> None:
        model = self.models[key]
        model.is_dismissed = not processes and model.is_loaded and (model.is_dismissed or model.kept > 0)
        model.kept = processes

    # -- loading -----------------------------------------------------------------------------------

    def make_room(self, key: Key, now_ms: int, available: int) -> Step:
        """What must happen so that the model can be loaded. `available`: free memory of the
        machine.

        Raises ModelFailed if it can never be loaded here.
        """
        self.check(key)
        model = self.models[key]
        step = self._unload(key, self._free(available) - model.need, now_ms)
        # Without a step there is room, or nothing else can be unloaded.
        return step or self._reserve(model)

    def in_the_way(self, key: Key, now_ms: int, available: int) -> tuple[Key, ...]:
        """The unused models that have to go so that a kept one has a process more. There are none
        if it fits, or if that would not be enough."""
        left, goes = self._free(available) - self.models[key].need, list[Key]()
        for other, _ in self._to_unload(key, now_ms):
            one = self.models[other]
            has_tasks = one.tasks > 0 or now_ms - one.task_ms < ONLINE_MS
            if left < 0 and not has_tasks and (one.is_dismissed or not self._is_busy(other, now_ms)):
                goes.append(other)
                left += one.reserved
        return tuple(goes) if left >= 0 else ()

    @property
    def is_over(self) -> bool:
        """Whether the loaded models need more than the limit, and some can go."""
        loaded = [one.reserved for one in self.models.values() if one.processes]
        return len(loaded) > 1 and sum(loaded) > self.limit

    def shrink(self, key: Key, now_ms: int) -> Step | None:
        """What must happen because the models need more than was thought when `key` was loaded.
        None: nothing."""
        return self._unload(key, self.limit - sum(one.reserved for one in self.models.values()), now_ms)

    def _unload(self, key: Key, left: int, now_ms: int) -> Step | None:
        """Find `left` bytes, if that is less than 0, without unloading `key`."""
        if left >= 0:
            return None
        spare: list[Key] = []
        for other, one in self.models.items():
            if left < 0 and one.processes > max(1, one.tasks, one.kept):
                spare.append(other)
                left += one.need
        if spare:
            return Step(spare=tuple(spare))
        goes: list[Key] = []
        for other, since_ms in self._to_unload(key, now_ms):
            if left >= 0:
                break
            if self.models[other].processes > max(1, self.models[other].tasks):
                if goes:
                    break
                return Step(spare=(other,))
            if since_ms > now_ms:
                return Step(again_ms=since_ms)
            goes.append(other)
            left += self.models[other].reserved
        busy = [self.models[other] for other in goes if self.models[other].tasks]
        for one in busy:
            one.leaving = True
        if goes:
            return Step() if busy else Step(unload=tuple(goes))
        return Step() if any(one.is_coming for other, one in self.models.items() if other != key) else None

    def relent(self) -> None:
        """Nobody waits any longer for the memory of others."""
        for model in self.models.values():
            model.leaving = False

    def fits(self, key: Key, available: int) -> bool:
        """Whether the model can be loaded, or have one process more, without unloading another."""
        return self._free(available) >= self.models[key].need

    def displaces(self, key: Key, available: int) -> bool:
        """Whether another version of the model cannot be loaded beside this one, whatever else is
        unloaded."""
        most = self._free(available) + sum(one.reserved for other, one in self.models.items() if other != key)
        versions = (one for other, one in self.models.items() if other[0] == key[0] and other != key)
        return any(not one.processes and one.need > most for one in versions)

    def reserve(self, key: Key) -> None:
        """The model is loaded now, or has one process more."""
        self._reserve(self.models[key])

    def loaded(self, key: Key, now_ms: int, load_ms: int) -> None:
        model = self.models[key]
        model.loading, model.is_news, model.is_dismissed = False, True, False
        model.load_ms, model.loaded_ms, model.used_ms = max(1, load_ms), now_ms, now_ms
        if model.awaited_ms is not None:  # or the next model would push it out before it has responded
            model.online_ms, model.awaited_ms = now_ms, None

    def measured(self, key: Key, size: int) -> None:
        """A process of the model uses `size` bytes of private memory."""
        model, need = self.models.get(key), MEMORY_BASE // 10
        while need < size:
            need = int(need * STEP)
        if model is None or (model.measured and need <= model.need):
            return
        model.need, model.measured = need, True
        self._needs[key] = need

    def reload(self, key: Key) -> None:
        """The only process of the model has ended or has not come up, and another takes its
        place."""
        model = self.models[key]
        model.loading, model.awaited_ms = model.processes > 0, None

    def give_up(self, key: Key, processes: int) -> None:
        """This many processes of the model have ended, and nothing takes their place."""
        model = self.models.get(key)
        if model is None:
            return
        model.processes = max(0, model.processes - processes)
        if not model.processes:
            model.loading = model.leaving = False

    def check(self, key: Key) -> None:
        """Raises ModelFailed if the model is known to need more than the user allows."""
        model = self.models[key]
        if self._strict and model.measured and model.need > self.limit:
            raise ModelFailed(
                f"model {key[0]} needs {in_words(model.need)} of memory, and model_memory in node.toml "
                f"allows {in_words(self.limit)}"
            )

    # -- reports -----------------------------------------------------------------------------------

    def tell(self) -> list[tuple[Key, Model]]:
        """The models that are loaded, and those that were for a moment since the last call."""
        told = [(key, one) for key, one in self.models.items() if one.is_loaded or one.is_news]
        for _, one in told:
            one.is_news = False
        return told

    def room(self, available: int) -> int:
        """The bytes that another model can have without unloading any."""
        return max(0, self._free(available))

    def in_use(self) -> str:
        """The loaded models, for the reason of a wait."""
        loaded = [f"{model} ({in_words(one.reserved)})" for (model, _), one in self.models.items() if one.processes]
        return ", ".join(loaded[:8]) + (f" and {len(loaded) - 8} more" if len(loaded) > 8 else "")

    # -- inside ------------------------------------------------------------------------------------

    def _reserve(self, model: Model) -> Step:
        model.loading |= not model.processes
        model.processes += 1
        return Step(loads=True)

    def _free(self, available: int) -> int:
        used = sum(one.reserved for one in self.models.values())
        coming = sum(one.need for one in self.models.values() if one.loading)
        return min(self.limit - used, available - coming)

    def _is_busy(self, key: Key, now_ms: int) -> bool:
        one = self.models[key]
        return one.tasks > 0 or one.kept > 0 or now_ms - one.online_ms < ONLINE_MS

    def _to_unload(self, key: Key, now_ms: int) -> Iterator[tuple[Key, int]]:
        """The loaded models, the first to go first, each with the time from which it may."""
        found = []
        awaited = [one.awaited_ms for one in self.models.values() if one.awaited_ms is not None]
        for other, one in self.models.items():
            if other == key or not one.processes or one.is_coming:
                continue
            if not self._is_busy(other, now_ms):
                found.append((0, one.used_ms, now_ms, other))
            else:
                until_ms = one.loaded_ms + stay_ms(one.load_ms)
                if not one.tasks and not one.kept:  # the end of its requests is not reported
                    until_ms = min(until_ms, one.online_ms + ONLINE_MS)
                if awaited:
                    until_ms = min(until_ms, max(min(awaited) + PATIENCE_MS, one.loaded_ms + max(TURN_MS, one.load_ms)))
                found.append((2 if one.kept else 1, until_ms, until_ms, other))
        for _, _, since_ms, other in sorted(found):
            yield other, since_ms
