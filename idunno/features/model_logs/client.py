"""The client method for a model's log."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.text import one_line
from idunno.client.connection.base import Base
from idunno.features.model_logs.api import MODEL_LOGS, NO_PROCESS, ModelLog, ModelLogQuery

FAILURE_LINES: Final = 80


class ModelLogs(Base):
    async def model_logs(
        self, model: str, *, after: Mapping[str, int] | None = None, oldest_first: bool = False
    ) -> ModelLog:
        """Return a model's newest prints, with its tracebacks and failed requests, from all nodes.

        To follow it, pass the `cursor` of the last response as `after`. To read all that is kept,
        do that with `oldest_first`, while `has_more` is true. Raises NotFound, and
        PermissionDenied unless you own the model or are an admin.

        >>> [line.text for line in (await cluster.model_logs("churn")).lines]
        """
        return await self._call(MODEL_LOGS, ModelLogQuery(model, dict(after or {}), oldest_first))


async def newest_line(client: Base, model: str, version: int, node: str) -> str:
    """The last that the version has printed on this node, or "". Raises IdunnoError."""
    lines = (await client._call(MODEL_LOGS, ModelLogQuery(model))).lines
    own = (line for line in reversed(lines) if (line.version, line.node) == (version, node))
    return next((one_line(line.text, characters_max=200) for line in own if line.process != NO_PROCESS), "")


async def last_output(client: Base, model: str, version: int) -> str:
    """The end of what the last process of a failed version has printed."""
    try:
        log = await client._call(MODEL_LOGS, ModelLogQuery(model))
    except IdunnoError:  # the failure itself matters more, and a node of an earlier release has no such log
        return ""
    lines = [line for line in log.lines if line.version == version and line.process != NO_PROCESS]
    texts = [line.text for line in lines if (line.node, line.process) == (lines[-1].node, lines[-1].process)]
    if len(texts) > FAILURE_LINES:
        texts[:-FAILURE_LINES] = [f"... `idunno logs --model {model}` has the earlier lines"]
    return "\n".join(texts)
