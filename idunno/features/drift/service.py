# Keeps a daily profile of each model's inputs and outputs on this node, and serves `model.quality`
# from the profiles of all nodes.
#
# Rule 1: the samples of model processes are read periodically, when a process exits, and on
#         request. Profiles are stored on disk, one file per model.
# Rule 2: whatever is computed from them is computed off the loop.
# Rule 3: profiles are not replicated. When a node is gone, those of the others are still a sample.
from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

import msgspec

from idunno.base.errors import Corrupt, DecodeError, IdunnoError, NotFound, PermissionDenied
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks
from idunno.base.times import iso_time
from idunno.coordinator.api import Member, active
from idunno.coordinator.state_machine.reading import owns
from idunno.coordinator.state_machine.schema.commands import SetReference
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.features.drift.api import QUALITY, SET_REFERENCE, Drift, PutReference
from idunno.features.drift.core import reference
from idunno.features.drift.core.days import DAYS_KEPT, by_day, kept, report
from idunno.features.drift.core.profile import Profile, by_column, columns_of, least, mark
from idunno.ipc.sample_page import sample_of
from idunno.models.signature import Signature, rules_of
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Call, Empty, Method, Role, left_s
from idunno.wire.fan_out import ask_all
from idunno.worker.hosting.channels import ProcessChannel

log = logging.getLogger("idunno.node")

FOLDER: Final = "quality"
DAY_MS: Final = 86_400_000
READ_S: Final = 300.0
"""This much data is lost when the node is killed, and at midnight."""
ROWS_MAX: Final = 1 << 48
UNSAVED_MAX: Final = 32
FILE_BYTES_MAX: Final = 16 * 1024 * 1024
CALLS_AT_ONCE: Final = 16
TIMEOUT_S: Final = 3.0

PROFILES: Final = Method("node.profiles", ByModel, Empty, Role.NODE)
"""Each item of the response stream has a Profile as its note."""


class _Reading(NamedTuple):
    """A copy of a process's sample."""

    model: str
    version: int
    owner: str
    process: str
    signature: Signature
    page: bytes


class DriftService:
    """Keeps this node's drift profiles, and gathers those of the cluster."""

    def __init__(self, node: NodeContext, *, members: Callable[[], list[Member]]) -> None:
        self._node, self._members = node, members
        self._counted: dict[int, tuple[int, int]] = {}  # each channel's counts at the last read
        self._unsaved: deque[_Reading] = deque(maxlen=UNSAVED_MAX)
        self._saving, self._tasks = asyncio.Lock(), Tasks()
        self.reported: Callable[[Drift], None] = lambda drift: None
        """Called with each report that this node builds."""
        node.server.register(QUALITY, self._drift)
        node.server.register(SET_REFERENCE, self._set_reference)
        node.server.register(PROFILES, self._profiles)

    def start(self) -> None:
        self._node.channels.on_exit.append(self._has_ended)
        self._node.channels.has_room.append(lambda channel: len(self._unsaved) < UNSAVED_MAX // 2)
        self._tasks.begin(self._keep_reading(), "drift")

    async def stop(self) -> None:
        self._node.channels.on_exit = [one for one in self._node.channels.on_exit if one != self._has_ended]
        async with self._saving:
            await self._tasks.end()
        await self._save()

    async def of_cluster(self, model: str) -> Drift:
        """Raises NotFound."""
        owners = self._node.machine.shares.lineage(MODEL, model, self._node.machine.registry.get(model).owner)
        members = self._members()
        asked = active(members)
        unreachable, profiles = [member.name for member in members if member.id not in asked], list[Profile]()
        for at in range(0, len(asked), CALLS_AT_ONCE):  # merged in between, to bound memory
            reported, silent = await ask_all(list(asked)[at : at + CALLS_AT_ONCE], partial(self._ask, model))
            unreachable += [asked[node].name for node in silent]
            profiles += [one for one in chain(*reported.values()) if one.owner in owners]  # a name may be reused
            profiles = await self._node.offload(partial(by_day, profiles))
        stored = {one.version: one.reference for one in self._node.machine.registry.versions(model) if one.reference}
        references = await self._node.offload(
            lambda: {version: reference.decode(one) for version, one in stored.items()}
        )
        drift = await self._node.offload(partial(report, model, profiles, unreachable, _date, references))
        self.reported(drift)
        return drift

    async def _drift(self, call: Call[ByModel]) -> Drift:
        record = self._node.machine.registry.get(call.request.model)
        if not owns(self._node.machine, call.actor, record.model):
            raise PermissionDenied(f"only {record.owner} and admins may see the drift of model {record.model}")
        return await self.of_cluster(record.model)

    async def _set_reference(self, call: Call[PutReference]) -> Empty:
        request = call.request
        if request.profile:
            reference.decode(request.profile)  # every later report reads it
        command = SetReference(request.model, request.version, request.profile)
        await self._node.cluster.propose(command, actor=call.actor, request=request.request, timeout_s=left_s(call))
        return Empty()

    async def _ask(self, model: str, node: NodeId) -> list[Profile]:
        found = []
        try:
            async with self._node.peers.to(node).open(PROFILES, ByModel(model), timeout_s=TIMEOUT_S) as stream:
                while (item := await stream.receive()) is not None:
                    found.append(msgspec.msgpack.decode(item.note, type=Profile))
                await stream.response()
        except msgspec.DecodeError as error:
            raise DecodeError(f"a profile cannot be read: {error}") from error
        return found

    async def _profiles(self, call: Call[ByModel]) -> Empty:
        model = self._node.machine.registry.get(call.request.model).model  # so it is a name, and not a path
        for channel in self._node.channels:
            if channel.model == model:
                self._read(channel)
        await self._save()
        today, stored = self._node.now_ms() // DAY_MS, await self._stored(model)
        for profile in await self._node.offload(lambda: by_day(one for one in stored if one.day > today - DAYS_KEPT)):
            await call.send(note=msgspec.msgpack.encode(profile))
        return Empty()

    # -- this node's profiles ----------------------------------------------------------------------

    def _has_ended(self, channel: ProcessChannel) -> None:
        self._read(channel)
        self._counted.pop(channel.number, None)
        if self._unsaved:
            self._tasks.begin(self._save(), "profile of an ended process")

    def _read(self, channel: ProcessChannel) -> None:
        counted, record = channel.sample.counted(), self._node.machine.registry.find(channel.model)
        if counted[1] and counted != self._counted.get(channel.number) and channel.signature and record is not None:
            self._counted[channel.number] = counted
            page = channel.sample.copy()
            self._unsaved.append(
                _Reading(channel.model, channel.version, record.owner, self._name(channel), channel.signature, page)
            )

    def _name(self, channel: ProcessChannel) -> str:
        return f"{self._node.boot}-{channel.number}"

    async def _keep_reading(self) -> None:
        while True:
            await asyncio.sleep(READ_S)
            for channel in self._node.channels:
                if channel in self._node.channels:  # it may have ended while another one was saved
                    self._read(channel)
                    await self._save()
            await self._remove_old()

    async def _save(self) -> None:
        async with self._saving:
            while self._unsaved:
                reading = self._unsaved.popleft()
                # The last reading of a process that has ended may still wait behind this one.
                running = {self._name(channel) for channel in self._node.channels} | {
                    one.process for one in self._unsaved
                }
                try:
                    stored = await self._stored(reading.model)
                    content = await self._node.offload(
                        partial(_added, stored, reading, self._node.now_ms() // DAY_MS, running)
                    )
                    await self._node.disk.make_directory(FOLDER)
                    await self._node.disk.replace(_path(reading.model), content)
                except IdunnoError as error:
                    log.warning("profile of a model not saved", extra={"model": reading.model, "error": str(error)})

    async def _stored(self, model: str) -> list[Profile]:
        try:
            content = await self._node.disk.read_all(_path(model), bytes_max=FILE_BYTES_MAX)
            return await self._node.offload(lambda: msgspec.msgpack.decode(content, type=list[Profile]))
        except NotFound:
            return []
        except (Corrupt, msgspec.DecodeError) as error:
            log.warning("profiles of a model are corrupt, and are reset", extra={"model": model, "error": str(error)})
            return []

    async def _remove_old(self) -> None:
        try:
            async with self._saving:
                for entry in await self._node.disk.list(FOLDER):
                    if entry.modified_s * 1000 < self._node.now_ms() - DAYS_KEPT * DAY_MS:
                        await self._node.disk.remove(f"{FOLDER}/{entry.name}")
        except IdunnoError as error:
            log.warning("old profiles not removed", extra={"error": str(error)})


def _date(day: int) -> str:
    return iso_time(day * DAY_MS)[:10]


def _path(model: str) -> str:
    return f"{FOLDER}/{model}.msgpack"


def _added(stored: list[Profile], reading: _Reading, today: int, running: set[str]) -> bytes:
    """The file with this reading in place of the process's earlier one."""
    day, total, rows = sample_of(reading.page)
    if rows and 0 < total < ROWS_MAX and abs(day - today) <= DAYS_KEPT:  # the process is not trusted
        inputs = [by_column(row.inputs, reading.signature) for row in rows]
        marks = [mark(row) for row in inputs]
        new = Profile(
            day=day,
            version=reading.version,
            rules=rules_of(reading.signature),
            owner=reading.owner,
            rows=total,
            marks=least(marks),
            inputs=columns_of(inputs, marks, total, are_inputs=True),
            answers=columns_of([row.answers for row in rows], marks, total, are_inputs=False),
            process=reading.process,
        )
        stored = [new, *(one for one in stored if (one.process, one.day) != (reading.process, day))]
    return msgspec.msgpack.encode(kept(stored, today, running))
