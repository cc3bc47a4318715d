"""Records that are kept as small JSON files of the store, and changed by compare-and-swap."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from idunno.base.errors import Corrupt, NotFound
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.sdfs.client.file_client import FileClient
from idunno.worker.storage import stored_files


class Versioned(msgspec.Struct, frozen=True, kw_only=True):
    version: int = 0  # of the file that this was read from; 0: there is none yet


class VersionedRecords:
    """All methods raise IdunnoError."""

    def __init__(self, files: FileClient, machine: ClusterStateMachine) -> None:
        self._files, self._machine = files, machine
        self._cached: dict[str, Versioned] = {}

    def names(self, folder: str) -> list[str]:
        """Of the .json files in `folder`, without the suffix. Deleted files leave the cache."""
        namespace = self._machine.namespace
        self._cached = {file: record for file, record in self._cached.items() if namespace.find(file)}
        files = namespace.below(folder)
        return sorted(file.removeprefix(folder).removesuffix(".json") for file in files if file.endswith(".json"))

    async def read[R: Versioned](self, file: str, kind: type[R]) -> R:
        """The newest record. Raises NotFound."""
        content, version = await stored_files.read(self._files, file)
        try:
            return replace(msgspec.json.decode(content, type=kind), version=version)
        except msgspec.DecodeError as error:
            raise Corrupt(f"{file} cannot be read: {error}") from error

    async def find[R: Versioned](self, file: str, kind: type[R]) -> R | None:
        """At least as new as this node's state machine, and cached while that has its version."""
        current, cached = self._machine.namespace.find(file), self._cached.get(file)
        if current is None:
            return None
        if isinstance(cached, kind) and cached.version == current.version:
            return cached
        try:
            self._cached[file] = record = await self.read(file, kind)
        except NotFound:  # it was removed a moment ago
            return None
        return record

    async def write[R: Versioned](self, file: str, record: R) -> R:
        """Returns it with its new version. Raises Conflict if its version is not the newest."""
        version = await stored_files.write(self._files, file, msgspec.json.encode(record), if_version=record.version)
        return replace(record, version=version)
