"""Client methods that list, grant and revoke ports."""

from __future__ import annotations

from collections.abc import Sequence

from idunno.base.errors import InvalidArgument
from idunno.client.connection.base import Base
from idunno.features.network import api
from idunno.features.network.api import NetworkGrant
from idunno.models.hosted.access import checked_ports
from idunno.wire.calls import Empty


class Network(Base):
    async def network_grants(self) -> list[NetworkGrant]:
        """List the ports that users may pass to `deploy` as `network`. A user sees only their own.

        >>> {grant.user: grant.ports for grant in await cluster.network_grants()}
        """
        return (await self._call(api.GRANTS, Empty())).grants

    async def grant_network(self, user: str, ports: Sequence[int]) -> NetworkGrant:
        """Let a user deploy models that connect to these TCP ports, of any host. For admins.

        Returns all ports that the user has now. Admins need no grant. Raises NotFound, Conflict.

        >>> await cluster.grant_network("bea", [5432, 443])
        """
        return await self._call(api.GRANT, NetworkGrant(user, list(checked_ports(ports))))

    async def revoke_network(self, user: str, ports: Sequence[int] | None = None) -> NetworkGrant:
        """Take these ports from a user, or all. The versions that use one stop. For admins.

        Returns the ports that are left. Raises NotFound, Conflict.

        >>> await cluster.revoke_network("bea", [443])
        """
        if ports is not None and not ports:
            raise InvalidArgument("no port is named: to revoke all, leave the ports out")
        return await self._call(api.REVOKE, NetworkGrant(user, list(checked_ports(ports or ()))))
