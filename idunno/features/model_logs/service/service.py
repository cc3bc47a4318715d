"""Keeps the logs of this node's models, and gathers a model's lines from all nodes.

Lines may hold any caller's data. So they go only to owners and admins, and reach a disk only with
the setting `keep_logs`.
"""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.errors import NotFound, PermissionDenied
from idunno.base.ids import Index, NodeId, check_label
from idunno.base.tasks import Tasks
from idunno.coordinator.state_machine.reading import owns
from idunno.coordinator.state_machine.schema.effects import Effect, ModelChanged
from idunno.features.model_logs.api import MODEL_LOGS, ModelLog, ModelLogQuery
from idunno.features.model_logs.core.buffers import MODEL_BYTES_MAX
from idunno.features.model_logs.core.hints import hint_for
from idunno.features.model_logs.core.responses import Merger, NodeLines
from idunno.features.model_logs.service.request_lines import RequestLines, SecretsOf
from idunno.features.model_logs.service.store import LogStore, Policy
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Lane, Method, Role, left_s
from idunno.wire.fan_out import ask_all

ASK_S: Final = 3.0
CALLS_AT_ONCE: Final = 16
PAGES_BYTES: Final = 2 * 1024 * 1024
"""What all nodes together may send for one page."""
PAGE_BYTES_MIN: Final = 64 * 1024


class AskLines(msgspec.Struct, frozen=True):
    model: str
    after_us: int
    page_bytes: int = 0  # 0: a digest


NODE_LINES: Final = Method("node.model-logs", AskLines, NodeLines, Role.NODE)


class ModelLogService:
    """Keeps the logs of the models on this node, and gathers them from all nodes."""

    def __init__(self, node: NodeContext, secrets_of: SecretsOf) -> None:
        self._node, self._tasks = node, Tasks()
        self._store = LogStore(node.disk, node.offload, node.wall_ms, self._policy_of)
        self.requests = RequestLines(self._store, secrets_of, node.offload)
        node.channels.log_of = self._store.writer
        node.applier.subscribe(self._follow, ModelChanged)
        node.server.register(NODE_LINES, self._own_lines)
        node.server.register(MODEL_LOGS, self._gather)

    def start(self) -> None:
        self._tasks.begin(self._store.run(), "files of models' logs")
        self._tasks.begin(self.requests.run(), "failed requests")

    def caught_up(self) -> None:
        self._store.caught_up.set()
        for record in self._node.machine.registry.each():
            self._store.review(record.model)

    async def stop(self) -> None:
        try:
            await self._store.flush()
        finally:
            await self._tasks.end()

    def _policy_of(self, model: str) -> Policy | None:
        machine = self._node.machine
        versions = [one.version for one in machine.registry.versions(model)]
        return Policy(min(versions), machine.configs.of(model).keep_logs) if versions else None

    def _current_containers(self, model: str) -> set[int]:
        """The versions with a container, from the serving one on: earlier faults may be fixed."""
        registry = self._node.machine.registry
        current = registry.find(model)
        versions = [one for one in registry.versions(model) if current and one.version >= current.version]
        return {one.version for one in versions if one.needs.container}

    def _follow(self, index: Index, effect: Effect) -> None:
        assert isinstance(effect, ModelChanged)
        if self._node.machine.registry.find(effect.model) is None:
            self._store.forget(effect.model)
        self._store.review(effect.model)

    async def _own_lines(self, call: Call[AskLines]) -> NodeLines:
        return await self._store.read(call.request.model, call.request.after_us, call.request.page_bytes)

    async def _gather(self, call: Call[ModelLogQuery]) -> ModelLog:
        query, model = call.request, check_label("model", call.request.model)
        machine = await self._node.cluster.read(left_s(call))
        if (policy := self._policy_of(model)) is None:
            raise NotFound(f"model {model} is not deployed: see `idunno models`")
        if not owns(machine, call.actor, model):
            owner = machine.registry.get(model).owner
            raise PermissionDenied(f"only the owners of {model} and admins may read its log: ask {owner}")
        names = {member.node: member.name for member in self._node.members() if member.is_alive}
        page_bytes = min(MODEL_BYTES_MAX, max(PAGE_BYTES_MIN, PAGES_BYTES // max(1, len(names))))

        async def ask(node: NodeId) -> NodeLines:
            request = AskLines(model, query.after.get(node, 0), page_bytes if query.oldest_first else 0)
            return await self._node.peers.to(node, Lane.BULK).call(NODE_LINES, request, timeout_s=ASK_S)

        sent, errors = await ask_all(names, ask, at_once=CALLS_AT_ONCE)
        sent = sent if owns(self._node.machine, call.actor, model) else {}  # the name may have changed hands
        merger = Merger(sent, names, policy.first_version)
        merged = await self._node.offload(merger.page if query.oldest_first else merger.digest)
        unreachable = {names[node]: str(error) for node, error in errors.items()}
        if policy.is_kept:  # a node that is down still has its files
            down = [member for member in self._node.members() if not member.is_alive and member.state != "left"]
            unreachable |= {member.name: f"it is {member.state}" for member in down}
        # An unreachable node may have the traceback.
        hint = "" if unreachable else hint_for(sent.values(), self._current_containers(model))
        return msgspec.structs.replace(merged, cursor=query.after | merged.cursor, unreachable=unreachable, hint=hint)
