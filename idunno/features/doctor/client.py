# The client method behind `idunno doctor`.
from __future__ import annotations

from idunno.client import compat
from idunno.client.connection.base import Base
from idunno.features.doctor.api import CHECK, Finding
from idunno.wire.calls import Empty


class Doctor(Base):
    async def check(self) -> list[Finding]:
        """Run the checks of `idunno doctor` on all nodes. Raises PermissionDenied.

        >>> [row.next for row in await cluster.check() if row.level != "ok"]
        """
        response = await self._call(CHECK, Empty())
        if response.has_releases:
            return response.findings
        return await compat.findings_with_releases(self, response.findings)
