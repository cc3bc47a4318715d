"""Client methods that list, transfer and share what users own."""

from __future__ import annotations

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.client.connection.base import Base, log
from idunno.coordinator.state_machine.schema.team_commands import MODEL, SCHEDULE, USER
from idunno.features.owners import api
from idunno.features.owners.api import ChangeOwner, ListOwners, OwnerChange, Ownership
from idunno.wire.calls import Method


class Owners(Base):
    async def owners(self, user: str = "") -> list[Ownership]:
        """List the owners and co-owners of models, applications, shared files and your schedules.

        With `user`, only what that user owns or co-owns.

        >>> {row.name: row.owner for row in await cluster.owners()}
        """
        rows: list[Ownership] = []
        while True:
            page = await self._call(api.OWNERS, ListOwners(user, (rows[-1].kind, rows[-1].name) if rows else ("", "")))
            rows += page.rows
            if len(page.rows) < api.PAGE_ROWS:
                # The nodes tell one user's prefix from another's by the name before it.
                return [replace(row, name=row.name.removeprefix(row.owner + "/")) for row in rows]

    async def transfer(self, name: str = "", *, to: str, schedule: str = "", all_of: str = "") -> OwnerChange:
        """Hand a model or application, a schedule, or all that a user owns over to another user.

        The owner and admins may. Settings move, and schedules go on running. An admin's transfer
        also moves the secrets and ports of versions, and public addresses. Raises NotFound,
        PermissionDenied, and Conflict if the recipient lacks a port.

        >>> await cluster.transfer(all_of="ada", to="bea")
        """
        return await _change(self, api.TRANSFER, to, {MODEL: name, SCHEDULE: schedule, USER: all_of})

    async def share(self, name: str = "", *, user: str, schedule: str = "", all_of: str = "") -> OwnerChange:
        """Make `user` a co-owner, who may do what the owner may, except transfer and share.

        The other arguments are as in `transfer`. `name` may also be a file of the store, or a
        folder that ends in a slash, for your files in it. `all_of` also covers files, jobs, and
        later objects. It grants no locations or servers. Raises NotFound, PermissionDenied.

        >>> await cluster.share("iris", user="bea")
        """
        return await _change(self, api.SHARE, user, {MODEL: name, SCHEDULE: schedule, USER: all_of})

    async def unshare(self, name: str = "", *, user: str, schedule: str = "", all_of: str = "") -> OwnerChange:
        """Undo a `share` with the same arguments. Raises NotFound, PermissionDenied.

        >>> await cluster.unshare("iris", user="bea")
        """
        return await _change(self, api.UNSHARE, user, {MODEL: name, SCHEDULE: schedule, USER: all_of})


async def _change(
    client: Base, method: Method[ChangeOwner, OwnerChange], user: str, names: dict[str, str]
) -> OwnerChange:
    requests = [ChangeOwner(kind, name, user) for kind, name in names.items() if name]
    if len(requests) != 1:
        raise InvalidArgument("give exactly one of name, schedule and all_of")
    change = await client._call(method, requests[0], client._deadline(api.TRANSFER_S) if names[USER] else None)
    await client._spread_news()
    for warning in change.warnings:
        log.warning("%s", warning)
    return change
