"""Corrects what nodes before release 0.4.0 report about releases (base/version.py)."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import IdunnoError
from idunno.base.version import LAST_UNNUMBERED, release_of
from idunno.client.connection.session import Session
from idunno.coordinator.api import STATUS, UPGRADE_CHECK, Member, Status, Upgrade, UpgradeResponse

ASK_S: Final = 1.0
"""`members` must stay quick without a quorum."""


async def members_with_releases(session: Session, members: list[Member]) -> list[Member]:
    version, supports = 0, {}
    with suppress(IdunnoError):  # then the releases are ranges
        status = await session.call(STATUS, Status(own=True), timeout_s=ASK_S)
        version = status.machine_version
        if version < LAST_UNNUMBERED and status.scheduler is not None:
            checked = await session.call(UPGRADE_CHECK, Upgrade(check=True), timeout_s=ASK_S)
            supports = {node.id: node.supports for node in checked.nodes}
    return [replace(one, version=release_of(one.version, supports.get(one.id, 0), at_least=version)) for one in members]


def upgrade_with_releases(response: UpgradeResponse) -> UpgradeResponse:
    nodes, why = [], response.why
    for node in response.nodes:
        release = release_of(node.software, node.supports, at_least=response.version)
        node_why = node.why.replace(f"idunno {node.software} ", f"idunno {release} ")
        why = why.replace(f"{node.name}: {node.why}", f"{node.name}: {node_why}")
        nodes.append(replace(node, software=release, why=node_why))
    return replace(response, nodes=nodes, why=why)
