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
        self,
        model: str,
        *,
        after: Mapping[str, int] | None = None,
        oldest_first: bool = False,
        pattern: str = "",
        ignore_case: bool = False,
        since_ms: int | None = None,
        level: str = "",
        last: int | None = None,
    ) -> ModelLog:
        """Return a model's newest prints, with its tracebacks and failed requests, from all nodes.

        To follow it, pass the `cursor` of the last response as `after`. To read all that is kept,
        do that with `oldest_first`, while `has_more` is true.

        A filter searches all that is kept, and selects a traceback as a whole. `pattern` is a
        regular expression, `since_ms` a Unix time, and `level` the lowest of "debug", "info",
        "warning" and "error". `last` keeps only so many lines. Raises InvalidArgument, NotFound,
        and PermissionDenied unless you own the model or are an admin.

        >>> [line.text for line in (await cluster.model_logs("churn", level="error")).lines]
        """
        from idunno.features.model_logs.core.reading import read_filtered
        from idunno.features.model_logs.core.selection import LogFilter

        async def read(*, after: Mapping[str, int] | None = None, oldest_first: bool = False) -> ModelLog:
            return await self._call(MODEL_LOGS, ModelLogQuery(model, dict(after or {}), oldest_first))

        wanted = LogFilter(pattern, ignore_case, since_ms, level.lower(), last)
        if wanted.takes_all:
            return await read(after=after, oldest_first=oldest_first)
        return await read_filtered(read, after or {}, wanted)


async def newest_line(client: Base, model: str, version: int, node: str) -> str:
    """The last that the version has printed on this node, or "". Raises IdunnoError."""
    lines = (await client._call(MODEL_LOGS, ModelLogQuery(model))).lines
    own = (line for line in reversed(lines) if (line.version, line.node) == (version, node))
    return next((one_line(line.text, characters_max=200) for line in own if line.process != NO_PROCESS), "")


async def last_output(client: Base, model: str, version: int) -> str:
    """The end of what the last process of a failed version has printed."""
    try:
        log = await client._call(MODEL_LOGS, ModelLogQuery(model))
    except IdunnoError:  # the failure itself matters more
        return ""
    lines = [line for line in log.lines if line.version == version and line.process != NO_PROCESS]
    texts = [line.text for line in lines if (line.node, line.process) == (lines[-1].node, lines[-1].process)]
    if len(texts) > FAILURE_LINES:
        texts[:-FAILURE_LINES] = [f"... `idunno logs --model {model}` has the earlier lines"]
    return "\n".join(texts)
