# The models as this node's gateway knows them.
#
# Rule 1: every node knows every model's signature: from its own process, or else from SDFS, where
#         it reads it once per version.
# Rule 2: a route never waits for its signature. It is marked pending, and sent again with it.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.base.tasks import Tasks
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import ModelRecord
from idunno.coordinator.state_machine.state.registry import reason_of
from idunno.gateway.inference.core.request import ModelRoute
from idunno.models.signature import Signature, rules_of
from idunno.scheduler.state.views import is_loading
from idunno.worker.hosting.channels import ProcessChannels
from idunno.worker.storage.signatures import Store, StoredSignature

log = logging.getLogger("idunno.gateway")

READ_S: Final = 2.0
"""Requests that need a signature wait this long."""
READ_AGAIN_S: Final = 10.0
READS_MAX: Final = 4
"""At once. A node that starts may have hundreds to read."""


class _Version:
    def __init__(self, record: ModelRecord) -> None:
        self.record = record
        self.signature: Signature | None = None
        self.reading: asyncio.Task[None] | None = None
        self.was_tried = False


class GatewayRoutes:
    """`changed` is called with a model whose route has changed."""

    def __init__(
        self,
        name: str,
        machine: ClusterStateMachine,
        channels: ProcessChannels,
        store: Store | None,
        changed: Callable[[str], None],
    ) -> None:
        self._name, self._machine, self._channels, self._store, self._changed = name, machine, channels, store, changed
        self._versions: dict[str, dict[int, _Version]] = {}  # by model and number
        self._reads, self._tasks = asyncio.Semaphore(READS_MAX), Tasks()

    def of(self, model: str) -> ModelRoute | None:
        """None: the model is gone."""
        registry, before = self._machine.registry, self._versions.pop(model, {})
        serving = registry.find(model)
        numbers = [] if serving is None else [serving.version, *self._machine.pinned_versions(model)]
        versions: dict[int, _Version] = {}
        for number in dict.fromkeys(numbers):
            if (record := registry.version(model, number)) is not None:
                # A model of the same name may have been deployed again.
                is_known = number in before and before[number].record.files == record.files
                versions[number] = before.pop(number) if is_known else _Version(record)
                versions[number].record = record
        for gone in before.values():
            if gone.reading is not None:
                gone.reading.cancel()
        if not versions:
            return None
        self._versions[model] = versions
        first, *others = map(self._route, versions.values())
        found = registry.rollout(model)
        rollout = (found.version, found.percent) if found is not None else None
        return msgspec.structs.replace(first, others=tuple(others), rollout=rollout)

    async def stop(self) -> None:
        await self._tasks.end()

    def _route(self, version: _Version) -> ModelRoute:
        record = version.record
        for channel in self._channels:
            if (channel.model, channel.version) == (record.model, record.version):
                version.signature = channel.signature
        ready = [self._machine.roster.name(worker.node) for worker in record.workers if worker.state == "ready"]
        if version.signature is None and version.reading is None and ready and self._store is not None:
            version.reading = self._tasks.begin(self._read(self._store, version), "signature for the gateway")
        signature = version.signature
        return ModelRoute(
            model=record.model,
            version=record.version,
            state=record.state,
            reason=reason_of(record),
            loading=is_loading(record),
            is_unloaded=bool(record.unloaded_by),
            # The gateway needs no labels, and there may be 20,000.
            signature=None if signature is None else msgspec.structs.replace(signature, labels=()),
            digest="" if signature is None else rules_of(signature),
            signature_pending=signature is None and version.reading is not None and not version.was_tried,
            holders=tuple(name for name in ready if name != self._name),
        )

    async def _read(self, store: Store, version: _Version) -> None:
        record = version.record
        while version.signature is None:
            try:
                async with asyncio.timeout(READ_S), self._reads:
                    found = await StoredSignature(store, record.model, record.version, record.files).read(READ_S)
                version.signature = version.signature or found
            except (IdunnoError, TimeoutError) as error:
                log.debug("signature not read", extra={"model": record.model, "error": str(error)})
            if version.signature is not None or not version.was_tried:
                version.was_tried = True
                self._changed(record.model)
            if version.signature is None:
                await asyncio.sleep(READ_AGAIN_S)
