"""All locations, in one system file. It holds no secret."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import Conflict, Exhausted, NotFound
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.schema.names import SYSTEM
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.features.locations.api import Location
from idunno.sdfs.client.file_calls import REQUEST_S
from idunno.sdfs.client.file_client import FileClient
from idunno.worker.storage.versioned_records import Versioned, VersionedRecords

FILE: Final = f"{SYSTEM}locations.json"
LOCATIONS_MAX: Final = 100


class Grant(msgspec.Struct, frozen=True):
    """Names one login, because the name of a revoked user can be given to somebody else."""

    user: str
    key: bytes  # stays when the user's role rises
    since_ms: int  # for a user who has only HTTP keys

    def holds(self, roster: Roster) -> bool:
        user = roster.user(self.user)
        if user is None or not user.fingerprint:
            return False
        return user.key == self.key if self.key else user.since_ms == self.since_ms


def grant_to(name: str, roster: Roster) -> Grant:
    user = roster.user(name)
    if user is None or not user.fingerprint:
        raise NotFound(f"there is no user {name[:80]!r}: a user must log in first; see `idunno users`")
    return Grant(name, user.key, user.since_ms)


class LocationRecord(msgspec.Struct, frozen=True):
    url: str
    write: tuple[str, ...]
    grants: tuple[Grant, ...]
    added_by: str

    def location(self, roster: Roster) -> Location:
        users = tuple(grant.user for grant in self.grants if grant.holds(roster))
        return Location(url=self.url, write=self.write, users=users)


class _Table(Versioned, frozen=True, kw_only=True):
    locations: list[LocationRecord]


class LocationRecords:
    """All methods raise IdunnoError."""

    def __init__(self, files: FileClient, cluster: Log) -> None:
        self._cluster = cluster
        self._records = VersionedRecords(files, cluster.machine)

    async def all(self) -> list[LocationRecord]:
        """Sorted by URL, and at least as new as this node's state machine."""
        return (await self._table()).locations

    async def present(self) -> list[Location]:
        return [record.location(self._cluster.machine.roster) for record in await self.all()]

    async def put(self, url: str, new: LocationRecord | None) -> None:
        """None removes the location. The caller's deadline ends the retries."""
        while True:
            await self._cluster.read(REQUEST_S)
            table = await self._table()
            records = [record for record in table.locations if record.url != url]
            if new is not None:
                records = sorted([*records, new], key=lambda record: record.url)
            if records == table.locations:
                return
            if len(records) > LOCATIONS_MAX:
                raise Exhausted(f"a cluster has at most {LOCATIONS_MAX} locations: `idunno location rm` removes one")
            with suppress(Conflict):  # another admin has changed it meanwhile
                await self._records.write(FILE, replace(table, locations=records))
                return

    async def _table(self) -> _Table:
        return await self._records.find(FILE, _Table) or _Table(locations=[])
