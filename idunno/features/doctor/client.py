# The client method behind `idunno doctor`.
from __future__ import annotations

from typing import Final

from idunno.base.errors import IdunnoError
from idunno.client.connection.base import Base, Deadline
from idunno.coordinator.api import UPGRADE_CHECK, Upgrade
from idunno.features.doctor.api import CHECK, Finding
from idunno.features.doctor.core.versions import of_versions
from idunno.wire.calls import Empty

RELEASES_S: Final = 5.0
"""The leader waits 3 s for a silent node."""


class Doctor(Base):
    async def check(self) -> list[Finding]:
        """Run the checks of `idunno doctor` on all nodes. Raises PermissionDenied.

        >>> [row.next for row in await cluster.check() if row.level != "ok"]
        """
        response = await self._call(CHECK, Empty())
        return response.findings if response.has_releases else await self._with_releases(response.findings)

    async def _with_releases(self, findings: list[Finding]) -> list[Finding]:
        """A node before 0.4.0 takes all such releases for one (base/version.py)."""
        others = [one for one in findings if one.check != "versions" or one.node]
        try:
            checked = await self._call(UPGRADE_CHECK, Upgrade(check=True), Deadline(None, RELEASES_S))
        except IdunnoError as error:
            return [*others, Finding("versions", "warning", f"not checked: {error}", "see `idunno status`")]
        known = {one.name: (one.software, one.supports) for one in checked.nodes if one.supports}
        return [*others, of_versions(known, checked.version if checked.ready else 0)]
