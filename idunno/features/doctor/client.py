# Client methods that find out what is wrong, and where the time went.
from __future__ import annotations

from idunno.client.connection.base import Base
from idunno.features.doctor.api import CHECK, Finding
from idunno.wire.calls import Empty


class Doctor(Base):
    async def check(self) -> list[Finding]:
        """Have all nodes test their machines and their links. Raises PermissionDenied.

        >>> [row.next for row in await cluster.check() if row.level != "ok"]
        """
        return (await self._ask(CHECK, Empty())).findings
