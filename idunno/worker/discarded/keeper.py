"""Notices an app's first data, and gives its name a volume for it (decision 124).

Rule 1: A file that a request makes and removes again is no data. So a finding is confirmed between
        requests, unless it is a database.
Rule 2: The first process whose data the log accepts wins. Any other lacks those files, and ends.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict, IdunnoError
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks, is_set_within
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.machine_state import is_stateful
from idunno.coordinator.state_machine.schema.records import counts_of
from idunno.coordinator.state_machine.schema.volumes import KeepFiles
from idunno.models.hosted.volumes import KEEPS_SINCE, listed
from idunno.wire.calls import Actor, Role
from idunno.worker.discarded.processes import AppProcess
from idunno.worker.discarded.records import SetRecord, has_deployment, version_of
from idunno.worker.processes import reasons

log = logging.getLogger("idunno.worker")

CHECK_S: Final = 2.0
PAUSE_FACTOR: Final = 200
BUSY_PAUSE_MAX_S: Final = 6.0
PAUSE_MAX_S: Final = 60.0
"""A check is repeated after that multiple of its time, but no later: if busy, and if idle."""
RETRY_S: Final = 60.0
"""After a refusal, unless the model or the cluster's version changes first."""
PROPOSE_S: Final = 10.0
NOW_S: Final = 20.0
UPGRADE_S: Final = 15.0
"""After its start, the last node of an upgrade waits so long for the cluster's new version."""
POLL_S: Final = 0.02
SECOND: Final = "its volume has the files of another process"


@dataclass(slots=True)
class _Pace:
    """When a process is checked next."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    checked_s: float = 0.0
    cost_s: float = 0.0
    cpu_s: float = -1.0
    request_s: float = 0.0
    hold_pause_s: float = 0.0  # it doubles with each hold in vain
    hold_after_s: float = 0.0


class Keeper:
    """`processes` and `records` are the live mappings of DiscardedSets. `update` stores a changed
    record of a set."""

    def __init__(
        self,
        node: NodeId,
        cluster: Log,
        processes: dict[str, AppProcess],
        records: dict[str, SetRecord],
        update: Callable[[SetRecord], Awaitable[None]],
    ) -> None:
        self._node, self._cluster, self._machine = node, cluster, cluster.machine
        self._processes, self._records, self._update = processes, records, update
        self._paces: dict[str, _Pace] = {}
        self._refusals: dict[str, tuple[object, float]] = {}  # the state then, and when to try again
        self._changed, self._tasks = asyncio.Event(), Tasks()
        self._now_s = asyncio.get_running_loop().time
        self._opened_s = self._now_s()

    def open(self) -> None:
        self._opened_s = self._now_s()
        self._tasks.begin(self._check_for_ever(), "checks for kept files")

    async def close(self) -> None:
        await self._tasks.end()

    def on_change(self, model: str) -> None:
        """A version that is about to start must not miss what the serving one has just written."""
        self._changed.set()
        if self._machine.registry.pending(model) is not None and not self._machine.has_volume(model):
            for process in self._of(model):
                self._begin_check(process, is_urgent=True)

    async def keep_now(self, model: str) -> None:
        """Returns when the volume has what the model's processes have written so far, or their
        records say why not, but after NOW_S at the latest."""
        with suppress(TimeoutError):  # the checks go on, and so does the one at a process's end
            async with asyncio.timeout(NOW_S):
                await self._until_inspected(model)
                for process in self._of(model):
                    await self._check(process, is_urgent=True)
                await self._offer_sets(model)
                self._end_others(model)
                while self._is_unclaimed(model):  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)

    async def before_start(self, model: str) -> None:
        """The next process must not begin a second database."""
        with suppress(TimeoutError):  # rule 2 then applies
            async with asyncio.timeout(NOW_S):
                await self._until_inspected(model)
                while self._waiting(model) and self._awaits_upgrade():  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)
                await self._offer_sets(model)

    async def refused_files(self, process: AppProcess) -> list[str]:
        """Some of its data, if that should be kept, and cannot be yet. Raises IdunnoError."""
        if self._is_watched(process) and self._is_wanted(process.record):
            process.record = await process.surveyed(is_thorough=True)
            await self._check(process, is_urgent=True)
        return process.record.files if process.record.has_data and process.record.why_not_taken else []

    def _of(self, model: str) -> list[AppProcess]:
        return [one for one in self._processes.values() if one.record.model == model]

    async def _until_inspected(self, model: str) -> None:
        for process in self._of(model):
            if process.has_exited:
                await process.is_inspected.wait()

    def _awaits_upgrade(self) -> bool:
        return self._machine.roster.machine_version < KEEPS_SINCE and self._now_s() < self._opened_s + UPGRADE_S

    def _is_unclaimed(self, model: str) -> bool:
        """Whether this node is still opening the volume for the first kept files."""
        volume = self._machine.volumes.find(model)
        if volume is None or volume.holder != self._node or not self._machine.has_volume(model):
            return False
        process = self._processes.get(volume.takeover)
        record = self._records.get(volume.takeover) if process is None else process.record
        return record is not None and not (record.offered_to or record.is_gone)

    # -- checks ------------------------------------------------------------------------------------

    async def _check_for_ever(self) -> None:
        while True:
            self._changed.clear()
            self._paces = {name: pace for name, pace in self._paces.items() if name in self._processes}
            known = self._processes.keys() | self._records.keys()
            self._refusals = {name: one for name, one in self._refusals.items() if name in known}
            for process in list(self._processes.values()):
                if self._is_watched(process) and self._is_due(process):
                    self._begin_check(process, is_urgent=False)
            for model in {one.record.model for one in self._processes.values()}:
                self._end_others(model)
            for model in {one.model for one in self._records.values() if one.awaits_volume}:
                await self._offer_sets(model)
            await is_set_within(self._changed, CHECK_S if self._processes else RETRY_S)

    def _is_watched(self, process: AppProcess) -> bool:
        record = process.record
        is_followed = process.has_loaded and not process.has_exited and not record.lent_by
        return is_followed and not self._machine.configs.of(record.model).ephemeral

    def _is_due(self, process: AppProcess) -> bool:
        assert process.runner is not None
        pace, runner = self._paces.setdefault(process.record.name, _Pace()), process.runner
        if process.record.has_data and self._is_wanted(process.record):
            return self._may_retry(process.record)
        is_busy = runner.last_request_s != pace.request_s and not process.record.has_data
        pause_s = min(pace.cost_s * PAUSE_FACTOR, BUSY_PAUSE_MAX_S if is_busy else PAUSE_MAX_S)
        due_s = pace.checked_s + (PAUSE_MAX_S if process.record.has_data else max(pause_s, CHECK_S / 2))
        return self._now_s() >= due_s and (process.record.in_container or runner.cpu_s != pace.cpu_s)

    def _begin_check(self, process: AppProcess, *, is_urgent: bool) -> None:
        if not self._paces.setdefault(process.record.name, _Pace()).lock.locked():
            self._tasks.begin(self._check(process, is_urgent=is_urgent), f"files of {process.record.model}")

    async def _check(self, process: AppProcess, *, is_urgent: bool) -> None:
        pace = self._paces.setdefault(process.record.name, _Pace())
        async with pace.lock:
            if not self._is_watched(process):
                return
            try:
                found = await self._confirmed(process, pace, is_urgent=is_urgent)
            except IdunnoError as error:
                if not process.has_exited:  # else its set is inspected
                    log.warning(
                        "files of a process not checked", extra={"model": process.record.model, "error": str(error)}
                    )
                return
            if self._is_watched(process):
                process.record = replace(found, why_not_taken=process.record.why_not_taken * bool(found.has_data))
            if process.record.has_data and self._is_wanted(process.record) and self._may_retry(process.record):
                why = await self._offer(process.record)
                process.record = replace(process.record, why_not_taken=why)
                if not why and process.runner is not None:
                    process.runner.note(_notice(found))

    async def _confirmed(self, process: AppProcess, pace: _Pace, *, is_urgent: bool) -> SetRecord:
        assert process.runner is not None
        pace.cpu_s, pace.request_s, began_s = process.runner.cpu_s, process.runner.last_request_s, self._now_s()
        try:
            found = await process.surveyed(is_thorough=is_urgent)
        finally:
            pace.checked_s, pace.cost_s = self._now_s(), self._now_s() - began_s
        if not found.has_data or found.has_database or process.record.has_data or not process.is_serving:
            return found
        if self._now_s() < pace.hold_after_s and not is_urgent:
            pace.cpu_s = -1.0
            return process.record
        async with process.runner.between_requests() as is_at_rest:
            found = await process.surveyed(is_thorough=False)
        if found.has_data and (is_at_rest or is_urgent):
            return found
        pace.hold_pause_s = min(PAUSE_MAX_S, 2 * pace.hold_pause_s or CHECK_S)
        pace.hold_after_s, pace.cpu_s = self._now_s() + pace.hold_pause_s, -1.0
        return process.record

    # -- the log -----------------------------------------------------------------------------------

    def _is_wanted(self, record: SetRecord) -> bool:
        """Whether its data belongs into a volume."""
        serving = self._machine.registry.find(record.model)
        if serving is None or record.is_stateless or self._machine.configs.of(record.model).ephemeral:
            return False
        versions = {serving.version: serving, record.version: version_of(self._machine, record) or serving}
        return all(is_stateful(one.runtime, one.replication, counts_of(one)) for one in versions.values())

    def _state(self, model: str) -> object:
        registry, serving = self._machine.registry, self._machine.registry.find(model)
        stage = serving and (serving.version, serving.before, registry.rollout(model) is None)
        return self._machine.roster.machine_version, stage, self._machine.has_volume(model)

    def _may_retry(self, record: SetRecord) -> bool:
        state, due_s = self._refusals.get(record.name, (None, 0.0))
        return state != self._state(record.model) or self._now_s() >= due_s

    async def _offer(self, record: SetRecord) -> str:
        """Returns why no volume takes its files; "" if one does."""
        machine, state = self._machine, self._state(record.model)
        if machine.has_volume(record.model):
            volume = machine.volumes.find(record.model)
            self._refusals[record.name] = state, self._now_s() + RETRY_S
            return "" if volume is not None and volume.takeover == record.name else SECOND
        try:
            machine.roster.require_version(KEEPS_SINCE, "keeping an app's files")
            command = KeepFiles(record.model, record.version, record.name, record.home)
            await self._cluster.propose(command, actor=Actor(self._node, Role.NODE), timeout_s=PROPOSE_S)
            await self._cluster.read(PROPOSE_S)
        except IdunnoError as error:
            self._refusals[record.name] = state, self._now_s() + (RETRY_S if isinstance(error, Conflict) else CHECK_S)
            return str(error)
        self._refusals[record.name] = self._state(record.model), self._now_s() + RETRY_S
        return ""

    def _waiting(self, model: str) -> list[SetRecord]:
        """The sets that a volume should take, the newest first."""
        sets = (one for one in self._records.values() if one.model == model and one.awaits_volume and not one.is_gone)
        return sorted(sets, key=lambda one: -one.loaded_ns)

    async def _offer_sets(self, model: str) -> None:
        for record in self._waiting(model):
            if not has_deployment(self._machine, record) or not self._may_retry(record):
                continue
            is_wanted = self._is_wanted(record)
            if is_wanted and not self._machine.has_volume(model) and self._has_newer_data(record):
                continue
            why = await self._offer(record) if is_wanted else ""
            if (now := self._records.get(record.name)) is not None and now.awaits_volume:
                may_follow = bool(why) and not self._machine.has_volume(model)
                await self._update(replace(now, why_not_taken=why, awaits_volume=may_follow))

    def _has_newer_data(self, record: SetRecord) -> bool:
        """Whether a process has waited for the volume too, and its users know its rows."""
        running = (one.record for one in self._of(record.model) if one.is_serving)
        return any(one.has_data and one.why_not_taken for one in running)

    def _end_others(self, model: str) -> None:
        """Rule 2. Other nodes lose their assignments, and a declared path restarts the app."""
        volume = self._machine.volumes.find(model)
        if volume is None or volume.holder != self._node or not self._machine.has_only_kept_files(model):
            return
        for process in self._of(model):
            is_other = not process.record.lent_by and process.record.name != volume.takeover
            if is_other and process.is_serving and process.has_loaded:
                self._tasks.begin(_retire(process), f"stop of a process of {model}")


async def _retire(process: AppProcess) -> None:
    assert process.runner is not None
    await process.runner.retire(reasons.KEPT_FILES)


def _notice(record: SetRecord) -> str:
    return (
        f"info: the app has written {listed(record.files)}, so a volume keeps its files from now on, and it has one "
        f"process; if they need not last, run `idunno config {record.model} --ephemeral`"
    )
