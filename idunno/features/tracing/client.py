# Client methods for traces.
from __future__ import annotations

import contextlib
import os
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.client.connection.base import Base
from idunno.client.connection.session import Session
from idunno.features.tracing.api import JOIN_TRACE, TRACE, GetTrace, JoinTrace, Trace

JOIN_S: Final = 2.0


async def join_trace(session: Session, job: str) -> None:
    """Make the job part of the trace in $TRACEPARENT, where OpenTelemetry puts it for a process."""
    if traceparent := os.environ.get("TRACEPARENT", "").strip():
        # By the standard a wrong value is passed over. The job runs, and keeps a trace of its own.
        with contextlib.suppress(IdunnoError):
            await session.call(JOIN_TRACE, JoinTrace(job, traceparent), timeout_s=JOIN_S)


class Tracing(Base):
    async def trace(self, what: str) -> Trace:
        """Tell where the time went, by the id of a job, of a request, or of a W3C trace.

        Raises NotFound, PermissionDenied.

        >>> (await cluster.trace(job.id)).stages
        """
        return await self._ask(TRACE, GetTrace(what))
