"""The client method for the audit log."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.client.connection.base import Base
from idunno.features.audit.api import AUDIT, PAGE_ENTRIES, AuditEntry, AuditQuery


class Audit(Base):
    async def audit(
        self,
        *,
        user: str = "",
        object: str = "",
        action: str = "",
        since: datetime | timedelta | None = None,
        until: datetime | timedelta | None = None,
        limit: int | None = None,
    ) -> list[AuditEntry]:
        """List the changes to the cluster, the oldest first.

        Admins get all, and users their own actions and objects. `object` is a name, or a pattern
        with `*`. `action` is a kind, a verb or both, as in "model.deploy". A timedelta counts
        back from now. `limit` keeps the newest entries. Raises PermissionDenied.

        >>> [entry.actor for entry in await cluster.audit(object="iris", action="deploy")]
        """
        if limit is not None and limit < 1:
            raise InvalidArgument(f"limit is {limit}: give at least 1, or None for all entries")
        query = AuditQuery(user=user, object=object, action=action, since_ms=_ms(since), until_ms=_ms(until))
        return await read_entries(self, query, limit)


async def read_entries(client: Base, query: AuditQuery, limit: int | None) -> list[AuditEntry]:
    entries: list[AuditEntry] = []
    while limit is None or len(entries) < limit:
        wanted = PAGE_ENTRIES if limit is None else min(PAGE_ENTRIES, limit - len(entries))
        page = await client._call(AUDIT, replace(query, before=entries[-1].id if entries else 0, limit=wanted))
        entries += page.entries
        if not page.more:
            break
    return entries[::-1]


def _ms(time: object) -> int | None:
    if time is None:
        return None
    if not isinstance(time, datetime | timedelta):
        raise InvalidArgument(f"since and until take a datetime or a timedelta, not {type(time).__name__}")
    return round(1000 * (datetime.now(UTC) - time if isinstance(time, timedelta) else time).timestamp())
