"""The client RPCs for grants of ports. They are stable: fields may only be added."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.models.hosted.needs import StatedNeeds
from idunno.wire.calls import Empty, Method, Role


class NetworkGrant(msgspec.Struct, AsDataclass, frozen=True):
    """The TCP ports with which a user may deploy."""

    user: str
    ports: list[int]


class NetworkGrants(msgspec.Struct, frozen=True):
    grants: list[NetworkGrant]


class CheckPorts(msgspec.Struct, frozen=True):
    model: str
    needs: StatedNeeds


class PortRefusals(msgspec.Struct, frozen=True):
    """Why no worker would give a sandboxed version of the caller any ports. Empty if one may."""

    reasons: dict[str, str] = {}  # by node
    has_relay: bool = False  # one of them would give them to a container


CHECK_PORTS: Final = Method("network.check", CheckPorts, PortRefusals, Role.READER)
GRANTS: Final = Method("network.ls", Empty, NetworkGrants, Role.USER)
GRANT: Final = Method("network.grant", NetworkGrant, NetworkGrant, Role.ADMIN, known_by="user")
REVOKE: Final = Method("network.revoke", NetworkGrant, NetworkGrant, Role.ADMIN, known_by="user")
