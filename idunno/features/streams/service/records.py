# The state of each stream, in two small files of the store: what admins have asked for, and which
# node has it.
#
# Rule 1: every change is a compare-and-swap on the file's version, so of two claims one wins.
# Rule 2: the store keeps all versions of a system file until it is deleted. Nodes write claims for
#         as long as a stream exists, so the claim is a file of its own, which can be deleted.
from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import NotFound
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.names import SYSTEM
from idunno.features.streams.api import StreamSpec
from idunno.sdfs.client.file_client import FileClient
from idunno.worker.storage.versioned_records import Versioned, VersionedRecords

FOLDER: Final = f"{SYSTEM}streams/"
CLAIMS_KEPT: Final = 32


class Settings(Versioned, frozen=True, kw_only=True):
    spec: StreamSpec
    cluster: str  # the id of the one in which it may run
    owners: list[str]  # whose code may see the messages: anyone may take a removed model's name
    added_by: str
    paused: bool = False


class Claim(Versioned, frozen=True, kw_only=True):
    node: NodeId | None = None
    boot: int = 0
    attempt: int = 0  # the log index at the time of the claim; 0: it was never claimed
    takeovers: int = 0
    failures: int = 0  # how many nodes in a row could not run it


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

    def __init__(self, files: FileClient, machine: ClusterStateMachine) -> None:
        self._files, self._machine = files, machine
        self._records = VersionedRecords(files, machine)
        self.last: list[Stream] = []
        """The last result of `all`, for those who cannot wait for a quorum."""

    def names(self) -> list[str]:
        return self._records.names(FOLDER)

    async def all(self) -> list[Stream]:
        """At least as new as this node's state machine."""
        found = [await self.find(name) for name in self.names()]
        self.last = [one for one in found if one is not None]
        return self.last

    async def find(self, name: str) -> Stream | None:
        settings = await self._records.find(_settings_file(name), Settings)
        if settings is None:
            return None
        return Stream(settings, await self.claim(name), settings.cluster != self._machine.roster.cluster)

    async def claim(self, name: str) -> Claim:
        return await self._records.find(_claim_file(name), Claim) or Claim()

    async def put_settings(self, settings: Settings) -> None:
        """Raises Conflict if its version is not the newest."""
        await self._records.write(_settings_file(settings.spec.name), settings)

    async def put_claim(self, name: str, claim: Claim) -> None:
        """Raises Conflict if its version is not the newest."""
        file = _claim_file(name)
        is_full = len(self._machine.namespace.history(file)) >= CLAIMS_KEPT
        await self._records.write(file, claim)
        # No process runs under the new claim yet, so another node may safely get in between.
        if is_full:
            await self.remove_claim(name)
            await self._records.write(file, replace(claim, version=0))

    async def remove_settings(self, name: str) -> None:
        await self._files.delete(_settings_file(name))

    async def remove_claim(self, name: str) -> None:
        with suppress(NotFound):  # no node has claimed it
            await self._files.delete(_claim_file(name))


def _settings_file(name: str) -> str:
    return f"{FOLDER}{name}.json"


def _claim_file(name: str) -> str:
    return f"{FOLDER}{name}.claim"
