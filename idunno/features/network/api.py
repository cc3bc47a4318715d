"""The client RPCs for grants of ports. They are stable: fields may only be added."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.wire.calls import Empty, Method, Role


class NetworkGrant(msgspec.Struct, AsDataclass, frozen=True):
    """The TCP ports with which a user may deploy."""

    user: str
    ports: list[int]


class NetworkGrants(msgspec.Struct, frozen=True):
    grants: list[NetworkGrant]


GRANTS: Final = Method("network.ls", Empty, NetworkGrants, Role.USER)
GRANT: Final = Method("network.grant", NetworkGrant, NetworkGrant, Role.ADMIN, known_by="user")
REVOKE: Final = Method("network.revoke", NetworkGrant, NetworkGrant, Role.ADMIN, known_by="user")
