"""Client methods for locations, the folders outside the cluster that dataset jobs may use."""

from __future__ import annotations

from collections.abc import Sequence

from idunno.client.connection.base import Base, log
from idunno.features.locations.api import (
    ADD_LOCATION,
    CHECK_S,
    LOCATIONS,
    REMOVE_LOCATION,
    AddLocation,
    Location,
    LocationCheck,
    RemoveLocation,
)
from idunno.features.locations.core.rights import normalized
from idunno.jobs.urls import as_folder
from idunno.wire.calls import Empty


def location_of(url: str, write: str | Sequence[str], users: str | Sequence[str]) -> Location:
    """As the cluster would list it. Raises InvalidArgument."""
    return normalized(Location(url=url, write=_as_tuple(write), users=_as_tuple(users)))


def _as_tuple(names: str | Sequence[str]) -> tuple[str, ...]:
    return (names,) if isinstance(names, str) else tuple(names)


class Locations(Base):
    async def add_location(
        self, url: str, *, write: str | Sequence[str] = (), users: str | Sequence[str] = ()
    ) -> LocationCheck:
        """Let dataset jobs read a folder in S3, or one that all nodes mount.

        Only admins may. `write` names the folders in it that may be written, and `users` who
        may use it beside admins. A location with this URL is replaced. Every node tries it with
        its own credentials; if one fails, this raises and changes nothing. Warnings, as
        for a folder without conditional writes, are logged and returned.

        >>> await cluster.add_location("s3://lake/", write="s3://lake/scores/", users="ada")
        """
        check = await self._add_location(location_of(url, write, users))
        for warning in check.warnings:
            log.warning("location %s: %s", check.url, warning)
        return check

    async def _add_location(self, location: Location) -> LocationCheck:
        """For a caller that shows the warnings itself."""
        return await self._call(ADD_LOCATION, AddLocation(location), self._deadline(CHECK_S))

    async def locations(self) -> list[Location]:
        """List the locations that you may use.

        >>> [location.url for location in await cluster.locations()]
        """
        return (await self._call(LOCATIONS, Empty())).locations

    async def remove_location(self, url: str) -> None:
        """Remove a location. Its files stay. Raises NotFound, PermissionDenied.

        >>> await cluster.remove_location("s3://lake/")
        """
        await self._call(REMOVE_LOCATION, RemoveLocation(as_folder(url)))
