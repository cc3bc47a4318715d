"""Keeps what this node's models print, and gathers a model's lines from all nodes.

Lines may hold any caller's data. So they stay in memory, and go only to owners and admins.
"""

from __future__ import annotations

import heapq
import re
from collections.abc import Callable
from itertools import repeat
from typing import Final

import msgspec

from idunno.base.errors import NotFound, PermissionDenied
from idunno.base.ids import NodeId, check_label
from idunno.base.text import escaped
from idunno.base.times import iso_time
from idunno.coordinator.state_machine.permissions import owns
from idunno.features.model_logs.api import MODEL_LOGS, ModelLog, ModelLogLine, ModelLogQuery
from idunno.features.model_logs.core import MODEL_BYTES_MAX, OVERHEAD_BYTES, Buffers, Line, Source, with_hints
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Lane, Method, Role, left_s
from idunno.wire.fan_out import ask_all

ASK_S: Final = 3.0
CALLS_AT_ONCE: Final = 16
_COLOURS: Final = re.compile(r"\x1b\[[0-9;]*m")


class AskLines(msgspec.Struct, frozen=True):
    model: str
    after_us: int


class NodeLines(msgspec.Struct, frozen=True):
    lines: list[Line]
    truncated: bool


NODE_LINES: Final = Method("node.model-logs", AskLines, NodeLines, Role.NODE)


class ModelLogService:
    """Keeps what the models on this node print, and gathers it from all nodes."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._buffers = Buffers()
        node.channels.log_of = self._log_of
        node.server.register(NODE_LINES, self._own_lines)
        node.server.register(MODEL_LOGS, self._gather)

    def _log_of(self, model: str, version: int, process: int) -> Callable[[list[str]], None]:
        return lambda texts: self._buffers.add(model, Source(version, process), with_hints(texts), self._node.wall_ms())

    async def _own_lines(self, call: Call[AskLines]) -> NodeLines:
        return NodeLines(*self._buffers.after(call.request.model, call.request.after_us))

    async def _gather(self, call: Call[ModelLogQuery]) -> ModelLog:
        model, after = check_label("model", call.request.model), call.request.after
        machine = await self._node.cluster.read(left_s(call))
        if (serving := machine.registry.find(model)) is None:
            raise NotFound(f"model {model} is not deployed: see `idunno models`")
        if not owns(machine, call.actor, model):
            raise PermissionDenied(f"only the owners of {model} and admins may read its log: ask {serving.owner}")
        first = min(one.version for one in machine.registry.versions(model))  # earlier ones may be a former owner's
        names = {member.node: member.name for member in self._node.members() if member.is_alive}

        async def ask(node: NodeId) -> NodeLines:
            request = AskLines(model, after.get(node, 0))
            return await self._node.peers.to(node, Lane.BULK).call(NODE_LINES, request, timeout_s=ASK_S)

        sent, errors = await ask_all(names, ask, at_once=CALLS_AT_ONCE)
        sent = sent if owns(self._node.machine, call.actor, model) else {}  # the name may have changed hands
        lines, room = list[ModelLogLine](), MODEL_BYTES_MAX
        by_node = (zip(reversed(one.lines), repeat(names[node])) for node, one in sent.items())
        for (at_us, source, content), name in heapq.merge(*by_node, reverse=True):
            if source.version >= first:
                text = escaped(_COLOURS.sub("", content.decode(errors="ignore")))
                if (room := room - len(text.encode()) - OVERHEAD_BYTES) < 0:
                    break
                lines.append(ModelLogLine(iso_time(at_us // 1000), name, source.version, source.process, text))
        return ModelLog(
            lines[::-1],
            after | {str(node): one.lines[-1].at_us for node, one in sent.items() if one.lines},
            truncated=room < 0 or any(one.truncated for one in sent.values()),
            unreachable={names[node]: str(error) for node, error in errors.items()},
        )
