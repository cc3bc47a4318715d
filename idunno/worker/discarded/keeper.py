"""Gives a name a volume for its app's first data (decision 124). noticing.py finds that data, and
offering.py talks to the log.

Rule 1: No process starts while the log has not answered about the data of the last one.
Rule 2: Once a volume has the files of one process, any other lacks them, and ends.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks, is_set_within, until_beat_s
from idunno.coordinator.ports import Log
from idunno.models.hosted.volumes import KEEPS_SINCE, listed
from idunno.worker.discarded.noticing import Watch
from idunno.worker.discarded.offering import Offers, is_wanted
from idunno.worker.discarded.processes import AppProcess
from idunno.worker.discarded.records import SetRecord, has_deployment
from idunno.worker.discarded.shelf import Shelf
from idunno.worker.processes import reasons

log = logging.getLogger("idunno.worker")

CHECK_S: Final = 2.0
NOW_S: Final = 20.0
"""How long a command or a start waits. The checks go on, and so does the one at a process's end."""
UPGRADE_S: Final = 15.0
"""After its start, the last node of an upgrade waits so long for the cluster's new version."""
POLL_S: Final = 0.02


@dataclass(slots=True)
class _Followed:
    """A loaded process without a loan."""

    watch: Watch
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)  # held during a check and its offer
    has_end: bool = False  # rule 2 is seen to


class Keeper:
    """`processes` is the live mapping of DiscardedSets."""

    def __init__(
        self, node: NodeId, cluster: Log, processes: Mapping[str, AppProcess], shelf: Shelf, wall_ms: Callable[[], int]
    ) -> None:
        self._node, self._cluster, self._machine = node, cluster, cluster.machine
        self._processes, self._shelf = processes, shelf
        self.offers = Offers(node, cluster, wall_ms)
        self.keep_on: Callable[[set[NodeId], str], Awaitable[None]] | None = None
        """Calls `keep_now` for a model on those of these nodes that respond."""
        self._followed: dict[str, _Followed] = {}
        self._must_check, self._must_offer, self._tasks = asyncio.Event(), asyncio.Event(), Tasks()
        self._now_s = asyncio.get_running_loop().time
        self._opened_s = self._now_s()

    def open(self) -> None:
        self._opened_s = self._now_s()
        self._tasks.begin(self._check_for_ever(), "checks for kept files")
        self._tasks.begin(self._offer_for_ever(), "offers of discarded files")

    async def close(self) -> None:
        await self._tasks.end()

    def on_change(self, model: str) -> None:
        """A version that is about to start must not miss what the serving one has just written."""
        self._must_check.set()
        self._must_offer.set()
        if self._machine.registry.pending(model) is not None and not self._machine.has_volume(model):
            for process in self._of(model):
                self._begin_check(process, is_urgent=True)

    # -- for those who wait ------------------------------------------------------------------------

    async def keep_now(self, model: str) -> None:
        """Returns when the volume has what the model's processes have written so far, or their
        records say why not."""
        with suppress(TimeoutError):
            async with asyncio.timeout(NOW_S):
                await _until_inspected([one for one in self._of(model) if one.has_exited])
                for process in self._of(model):
                    await self._check(process, is_urgent=True)
                await self._offer_sets(model)
                self._end_others(model)
                while self._is_unclaimed(model):  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)

    async def before_start(self, model: str) -> None:
        """Offer what ended processes have left. Without another that serves, that includes those
        that are stopping, since they may save at their exit. See `obstacle` afterwards."""
        with suppress(TimeoutError):
            async with asyncio.timeout(NOW_S):
                is_served = any(one.is_serving for one in self._of(model))
                await _until_inspected([one for one in self._of(model) if one.has_exited or not is_served])
                if self._waiting(model):
                    with suppress(IdunnoError):  # the offer then fails too
                        await self._cluster.read(NOW_S / 4)  # after its start, this node's log may lag
                while self._waiting(model) and self._awaits_upgrade():  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)
                await self._offer_sets(model)

    async def before_serving(self, new: AppProcess) -> None:
        """Check the processes that it is about to replace. A model's may also work side by side."""
        with suppress(TimeoutError):
            async with asyncio.timeout(NOW_S):
                for old in self._of(new.record.model):
                    is_replaced = old is not new and (new.is_web or old.record.version != new.record.version)
                    if is_replaced and is_wanted(self._machine, old.record):
                        await self._check(old, is_urgent=True)
                if self.keep_on is not None and (nodes := self._replaced_elsewhere(new.record)):
                    await self.keep_on(nodes, new.record.model)

    def obstacle(self, model: str) -> str:
        """Why no process may start without a volume, by rule 1; "" if one may."""
        failed = next(filter(self.offers.has_failed, self._waiting(model)), None)
        return (
            "" if failed is None else f"the files of its last process are not in a volume yet: {failed.why_not_taken}"
        )

    async def refused_files(self, process: AppProcess) -> list[str]:
        """Some of its data, if that should be kept, and cannot be yet. Raises IdunnoError."""
        if is_wanted(self._machine, process.record):
            await self._check_and_offer(process, is_urgent=True)
        return process.record.files if process.record.has_data and process.record.why_not_taken else []

    def _replaced_elsewhere(self, new: SetRecord) -> set[NodeId]:
        """The other workers of the serving version, if this one may take over without its files."""
        machine = self._machine
        serving, pending = machine.registry.find(new.model), machine.registry.pending(new.model)
        if serving is None or pending is None or pending.version != new.version or machine.has_volume(new.model):
            return set()
        return {one.node for one in serving.workers if one.node != self._node and machine.may_keep(serving)}

    def _awaits_upgrade(self) -> bool:
        return self._machine.roster.machine_version < KEEPS_SINCE and self._now_s() < self._opened_s + UPGRADE_S

    def _is_unclaimed(self, model: str) -> bool:
        """Whether this node is still opening the volume for the first kept files."""
        if self._machine.holder_of(model) != self._node:
            return False
        name = self._machine.volumes.get(model).takeover
        record = self._processes[name].record if name in self._processes else self._shelf.records.get(name)
        return record is not None and not (record.offered_to or record.is_gone)

    # -- processes ---------------------------------------------------------------------------------

    def _of(self, model: str) -> list[AppProcess]:
        return [one for one in self._processes.values() if one.record.model == model]

    def _follow(self, process: AppProcess) -> _Followed | None:
        """None: its writes are of no interest now."""
        record = process.record
        if not process.has_loaded or process.has_exited or record.lent_by:
            return None
        if (followed := self._followed.get(record.name)) is None:
            followed = self._followed[record.name] = _Followed(Watch(process))
        if not self._machine.configs.of(record.model).ephemeral:
            return followed
        volume = self._machine.volumes.find(record.model)
        followed.has_end = volume is not None and volume.keeps  # the setting that brings those files restarts it
        return None

    async def _check_for_ever(self) -> None:
        while True:
            self._must_check.clear()
            self._followed = {name: one for name, one in self._followed.items() if name in self._processes}
            for process in self._processes.values():
                if (followed := self._follow(process)) and (followed.watch.is_due or self._needs_offer(process)):
                    self._begin_check(process, is_urgent=False)
            for model in {one.record.model for one in self._processes.values()}:
                self._end_others(model)
            await is_set_within(self._must_check, until_beat_s(CHECK_S) if self._processes else None)

    def _begin_check(self, process: AppProcess, *, is_urgent: bool) -> None:
        if (followed := self._follow(process)) is not None and not followed.lock.locked():
            self._tasks.begin(self._check(process, is_urgent=is_urgent), f"files of {process.record.model}")

    async def _check(self, process: AppProcess, *, is_urgent: bool) -> None:
        try:
            await self._check_and_offer(process, is_urgent=is_urgent)
        except IdunnoError as error:
            if not process.has_exited:  # else its set is inspected
                log.warning(
                    "files of a process not checked", extra={"model": process.record.model, "error": str(error)}
                )

    async def _check_and_offer(self, process: AppProcess, *, is_urgent: bool) -> None:
        if (followed := self._follow(process)) is None:
            return
        async with followed.lock:
            if self._follow(process):
                await followed.watch.check(is_urgent=is_urgent)
            if self._follow(process) and self._needs_offer(process):
                await self._offer_process(process)

    def _needs_offer(self, process: AppProcess) -> bool:
        record = process.record
        return bool(record.has_data) and is_wanted(self._machine, record) and self.offers.is_due(record)

    async def _offer_process(self, process: AppProcess) -> None:
        assert process.runner is not None
        record = process.record
        why = await self.offers.offer(record)
        if not why:
            process.runner.note(_notice(record))
        if not (process.has_exited or process.record.lent_by):
            await process.change(why_not_taken=why)

    def _end_others(self, model: str) -> None:
        """Rule 2. Other nodes lose their assignments, and a declared path restarts the app."""
        if self._machine.holder_of(model) != self._node or not self._machine.has_only_kept_files(model):
            return
        for process in self._of(model):
            is_other = process.is_serving and process.record.name != self._machine.volumes.get(model).takeover
            if is_other and (followed := self._follow(process)) is not None and not followed.has_end:
                followed.has_end = True
                self._tasks.begin(_retire(process), f"stop of a process of {model}")

    # -- sets --------------------------------------------------------------------------------------

    def _waiting(self, model: str) -> list[SetRecord]:
        """The sets that a volume should take."""
        sets = (one for one in self._shelf.records.values() if one.model == model)
        return [one for one in sets if one.awaits_volume and not one.is_gone]

    async def _offer_for_ever(self) -> None:
        while True:
            self._must_offer.clear()
            self.offers.forget_all_but(self._processes.keys() | self._shelf.records.keys())
            models = {one.model for one in self._shelf.records.values() if one.awaits_volume and not one.is_gone}
            for model in models:
                await self._offer_sets(model)
            await is_set_within(self._must_offer, until_beat_s(CHECK_S) if models else None)

    async def _offer_sets(self, model: str) -> None:
        for record in self._waiting(model):
            if not has_deployment(self._machine, record) or not self.offers.is_due(record):
                continue
            why = await self.offers.offer(record) if is_wanted(self._machine, record) else ""
            if (now := self._shelf.records.get(record.name)) is not None and now.awaits_volume:
                may_follow = bool(why) and not self._machine.has_volume(model)
                await self._shelf.change(record.name, why_not_taken=why, awaits_volume=may_follow)


async def _until_inspected(processes: list[AppProcess]) -> None:
    for process in processes:
        await process.is_inspected.wait()


async def _retire(process: AppProcess) -> None:
    assert process.runner is not None
    process.lacks_files = True
    await process.runner.retire(reasons.KEPT_FILES)


def _notice(record: SetRecord) -> str:
    return (
        f"info: the app has written {listed(record.files)}, so a volume keeps its files from now on, and it has one "
        f"process; if they need not last, run `idunno config {record.model} --ephemeral`"
    )
