"""Tells the scheduler which models serve on this worker, and which have failed."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.base.tasks import begin, end
from idunno.base.text import one_line
from idunno.scheduler.core.common.messages import WORKER_REPORT, WorkerReport
from idunno.worker.hosting.host import ModelHost
from idunno.worker.scheduler_calls import Retries

log = logging.getLogger("idunno.worker")

REPORTS_MAX: Final = 64
"""Concurrent reports of models: a connection takes only 1,024 calls, and tasks need it too."""


class ModelReports:
    """`on_failure_accepted` is called with a host whose failure the scheduler has recorded."""

    def __init__(self, me: NodeId, retries: Retries, on_failure_accepted: Callable[[ModelHost], None]) -> None:
        self._me, self._retries, self._on_failure_accepted = me, retries, on_failure_accepted
        self._reports: dict[tuple[str, int], asyncio.Task[None]] = {}
        self._reporting = asyncio.Semaphore(REPORTS_MAX)

    async def close(self) -> None:
        await end(*self._reports.values())

    def submit(self, host: ModelHost) -> None:
        """Replaces a report about the same version that is still being sent."""
        if not (host.is_serving or host.state == "failed"):
            return
        error = one_line(host.error or "no reason given", characters_max=1000) if host.state == "failed" else ""
        old = self._reports.pop(host.key, None)
        if old is not None:
            old.cancel()
        task = begin(self._send(host, error), f"report of model {host.assignment.model}")
        self._reports[host.key] = task
        task.add_done_callback(lambda task: self._on_done(host.key, task))

    async def _send(self, host: ModelHost, error: str) -> None:
        model, version = host.key
        setup = host.setup
        report = WorkerReport(
            self._me,
            model,
            version,
            error,
            setup.displaced_ms,
            host.error_is_final,
            setup.replay,
            host.error_recurs,
            host.lacks_python,
            host.error_cause,
        )
        try:
            async with self._reporting:
                await self._retries.call(WORKER_REPORT, report)
        except IdunnoError as refusal:
            log.info("model report rejected", extra={"model": model, "error": str(refusal)})
            return
        if error:
            self._on_failure_accepted(host)

    def _on_done(self, key: tuple[str, int], task: asyncio.Task[None]) -> None:
        if self._reports.get(key) is task:
            del self._reports[key]
