# The state of each stream, in two small files of the store: what admins have asked for, and which
# node has it. Every user can read them.
#
# Rule 1: every change is a compare-and-swap on the file's version, so of two claims one wins.
# Rule 2: the store keeps all versions of a system file until it is deleted. Nodes write claims for
#         as long as a stream exists, so the claim is a file of its own, which can be deleted.
from __future__ import annotations

from contextlib import suppress
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from idunno.base.errors import Corrupt, NotFound
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.names import SYSTEM
from idunno.features.streams.api import StreamSpec
from idunno.features.training.service.records import Files
from idunno.worker.storage import stored_files

FOLDER: Final = f"{SYSTEM}streams/"
CLAIMS_KEPT: Final = 32


class _Record(msgspec.Struct, frozen=True, kw_only=True):
    version: int = 0  # of the file that this was read from


class Settings(_Record, frozen=True, kw_only=True):
    spec: StreamSpec
    cluster: str  # the id of the one in which it may run
    owners: list[str]  # see owners.py
    added_by: str
    paused: bool = False


class Claim(_Record, frozen=True, kw_only=True):
    node: NodeId | None = None
    boot: int = 0
    attempt: int = 0  # the log index at the time of the claim; 0: it was never claimed
    takeovers: int = 0
    failures: int = 0  # how many nodes in a row could not run it


R = TypeVar("R", bound=_Record)


class Stream(msgspec.Struct, frozen=True):
    settings: Settings
    claim: Claim
    is_restored: bool
    """It comes from the cluster before a restore or recovery, and may still run there."""

    @property
    def name(self) -> str:
        return self.settings.spec.name

    @property
    def is_paused(self) -> bool:
        return self.settings.paused or self.is_restored


class Records:
    """All methods raise IdunnoError."""

    def __init__(self, files: Files, machine: ClusterStateMachine) -> None:
        self._files, self._machine = files, machine
        self._cached: dict[str, _Record] = {}
        self.last: list[Stream] = []
        """The last result of `all`, for those who cannot wait for a quorum."""

    def names(self) -> list[str]:
        files = self._machine.namespace.below(FOLDER)
        return sorted(file.removeprefix(FOLDER).removesuffix(".json") for file in files if file.endswith(".json"))

    async def all(self) -> list[Stream]:
        """At least as new as this node's state machine."""
        found = [await self.find(name) for name in self.names()]
        self._cached = {file: one for file, one in self._cached.items() if self._machine.namespace.find(file)}
        self.last = [one for one in found if one is not None]
        return self.last

    async def find(self, name: str) -> Stream | None:
        settings = await self._read(_settings_file(name), Settings)
        if settings is None:
            return None
        return Stream(settings, await self.claim(name), settings.cluster != self._machine.roster.cluster)

    async def claim(self, name: str) -> Claim:
        return await self._read(_claim_file(name), Claim) or Claim()

    async def put_settings(self, settings: Settings) -> None:
        """Raises Conflict if its version is not the newest."""
        await self._write(_settings_file(settings.spec.name), settings)

    async def put_claim(self, name: str, claim: Claim) -> None:
        """Raises Conflict if its version is not the newest."""
        file = _claim_file(name)
        is_full = len(self._machine.namespace.history(file)) >= CLAIMS_KEPT
        await self._write(file, claim)
        # No process runs under the new claim yet, so another node may safely get in between.
        if is_full:
            await self.remove_claim(name)
            await self._write(file, replace(claim, version=0))

    async def remove_settings(self, name: str) -> None:
        await self._files.delete(_settings_file(name))

    async def remove_claim(self, name: str) -> None:
        with suppress(NotFound):  # no node has claimed it
            await self._files.delete(_claim_file(name))

    async def _read(self, file: str, kind: type[R]) -> R | None:
        current, cached = self._machine.namespace.find(file), self._cached.get(file)
        if current is None:
            return None
        if isinstance(cached, kind) and cached.version == current.version:
            return cached
        try:
            content, version = await stored_files.read(self._files, file)
            self._cached[file] = record = replace(msgspec.json.decode(content, type=kind), version=version)
        except NotFound:  # it was removed a moment ago
            return None
        except msgspec.DecodeError as error:
            raise Corrupt(f"{file} cannot be read: {error}") from error
        return record

    async def _write(self, file: str, record: _Record) -> None:
        await stored_files.write(self._files, file, msgspec.json.encode(record), if_version=record.version)


def _settings_file(name: str) -> str:
    return f"{FOLDER}{name}.json"


def _claim_file(name: str) -> str:
    return f"{FOLDER}{name}.claim"
