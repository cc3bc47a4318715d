"""Starts the processes for a run's splits on its workers, while the run is still planned.

This is only a hint. Whatever fails here is started again by the first split, which reports it.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks
from idunno.jobs.datasets.manifest import MANIFEST
from idunno.wire.calls import Call, Empty, Method, Peers, Registrar, Role
from idunno.worker.datasets.run import Runs, WarmUp
from idunno.worker.tasks.state import TaskContext

log = logging.getLogger("idunno.worker")

REQUEST_S: Final = 5.0
WARM_UP: Final = Method("dataset.warm-up", WarmUp, Empty, Role.NODE)


class WarmUps:
    """Sends a node's notices, and acts on those that it receives. Both happen in `tasks`."""

    def __init__(self, runs: Runs, context: TaskContext, tasks: Tasks, peers: Peers, registrar: Registrar) -> None:
        self._runs, self._context, self._tasks, self._peers = runs, context, tasks, peers
        registrar.register(WARM_UP, self._on_notice)

    def send(self, nodes: Iterable[NodeId], notice: WarmUp) -> None:
        """Notify the nodes, without waiting for them."""

        async def notify(node: NodeId) -> None:
            await self._peers.to(node).call(WARM_UP, notice, timeout_s=REQUEST_S)

        for node in nodes:
            self._begin(partial(notify, node))

    async def _on_notice(self, call: Call[WarmUp]) -> Empty:
        record = self._runs.coordinator.machine.ledger.find(call.request.job)
        if record is None or record.dataset is None:
            return Empty()
        pipeline = record.application
        for key in pipeline.versions if pipeline else [(record.model, record.model_version)]:
            host = self._context.host(key)
            if host is not None and host.is_serving:
                host.grow(min(call.request.splits, host.processes_max) - (host.state != "asleep"))
        # Any request starts the transfer helper, and connects it to the store.
        self._begin(partial(self._runs.stores.of(record.client).stat, record.dataset.output, MANIFEST))
        if call.request.reads_footers:
            self._begin(self._runs.inspectors.footers.start)
        if pipeline is not None and not pipeline.is_plain:
            self._begin(partial(self._context.directors.start, record.job))
        return Empty()

    def _begin(self, step: Callable[[], Awaitable[object]]) -> None:
        async def attempt() -> None:
            try:
                await step()
            except IdunnoError as error:
                log.info("worker not warmed up for a dataset job", extra={"code": error.code})

        self._tasks.begin(attempt(), "warm-up")
