# The state of each training, which is a file in the store.
#
# Rule 1: every change is a compare-and-swap on the file's version. So of two workers that claim a
#         training, or of its completion and a cancel, exactly one wins.
# Rule 2: a training that has ended never changes again.
from __future__ import annotations

import asyncio
import logging
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError, NotFound
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.features.training.api import CONVERSION, ENDED, Printed
from idunno.models import model_toml
from idunno.models.parts import Parts
from idunno.scheduler.api.calls import FileVersion
from idunno.sdfs.client.file_client import FileClient
from idunno.sdfs.core.training_names import given_folder, printed_name, record_name, records_folder
from idunno.worker.storage import stored_files
from idunno.worker.storage.versioned_records import Versioned, VersionedRecords

log = logging.getLogger("idunno.worker")

OPEN_MAX: Final = 100
ENDED_MAX: Final = 200
"""This many finished trainings are kept."""


class Training(Versioned, frozen=True, kw_only=True):
    training: str
    model: str
    owner: str
    script: str
    files: list[FileVersion]
    limit_s: float
    submitted_ms: int
    keep_owner: bool = False
    yes: bool = False
    http_key: str = ""  # with which it was submitted, for the audit log
    state: str = "waiting"
    node: NodeId | None = None
    boot: int = 0
    attempt: int = 0
    kind: str = ""
    made: list[FileVersion] = msgspec.field(default_factory=list)  # the files of the model, once they are stored
    model_version: int = 0
    finished_ms: int = 0
    reason: str = ""
    digest: str = ""  # of all that determines the result of a conversion
    lacks_python: list[NodeId] = msgspec.field(default_factory=list)  # the workers that could not get its Python

    @property
    def has_ended(self) -> bool:
        return self.state in ENDED

    @property
    def is_conversion(self) -> bool:
        return self.training.startswith(CONVERSION)


class Records:
    """All methods raise IdunnoError."""

    def __init__(self, files: FileClient, machine: ClusterStateMachine) -> None:
        self._files, self._machine = files, machine
        self._records = VersionedRecords(files, machine)

    async def read(self, training: str) -> Training:
        try:
            return await self._records.read(record_name(training), Training)
        except NotFound:
            raise NotFound(f"there is no training {training}: see `idunno trainings`") from None

    async def all(self, prefix: str) -> list[Training]:
        """The trainings or the conversions, by the prefix of an id, that this node's state machine
        knows, the oldest first."""
        found = [
            await self._records.find(record_name(name), Training)
            for name in self._records.names(records_folder(prefix))
        ]
        return sorted(filter(None, found), key=lambda one: (one.submitted_ms, one.training))

    async def change(self, old: Training, **changes: object) -> Training:
        """Raises Conflict if `old` is not the newest."""
        return await self._records.write(record_name(old.training), msgspec.structs.replace(old, **changes))

    async def end(
        self, old: Training, state: str, now_ms: int, *, reason: str = "", model_version: int = 0
    ) -> Training:
        """End it, and remove what it was given. Raises Conflict as `change` does."""
        made = old.made if old.is_conversion else []
        ended = await self.change(
            old, state=state, finished_ms=now_ms, reason=reason, model_version=model_version, files=[], made=made
        )
        names = {file.name for file in old.files} - {file.name for file in old.made}
        older = [one.training for one in await self.all(old.training) if one.has_ended][:-ENDED_MAX]
        for name in [
            *sorted(name for name in names if name.startswith(given_folder(old.model, old.training))),
            *(name for one in older for name in (printed_name(one), record_name(one))),
        ]:
            try:
                if self._machine.namespace.find(name) is not None:
                    await self._files.delete(name)
            except IdunnoError as error:  # it goes later, as an orphan or with the next training
                log.info("file of a training not removed", extra={"file": name, "error": str(error)})
        return ended

    async def settings(self, training: Training) -> Parts:
        """Those in the model.toml that its script has written."""
        for file in training.made:
            if file.path == model_toml.NAME:
                content, _ = await stored_files.read(self._files, file.name)
                return await asyncio.to_thread(model_toml.read, content)
        return Parts()

    async def printed(self, training: str) -> Printed:
        try:
            content, _ = await stored_files.read(self._files, printed_name(training))
        except NotFound:
            return Printed()
        return msgspec.msgpack.decode(content, type=Printed)

    async def keep_printed(self, training: str, printed: Printed) -> None:
        await stored_files.write(self._files, printed_name(training), msgspec.msgpack.encode(printed))
