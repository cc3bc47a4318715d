"""Reads a model's log page by page, and filters it."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Mapping
from typing import Final, Protocol

from msgspec.structs import replace

from idunno.features.model_logs.api import ModelLog, ModelLogLine
from idunno.features.model_logs.core.selection import LogFilter, Selector

PAGES_MAX: Final = 1_000
"""Some two million lines."""
CONTEXT_US: Final = 5_000_000
"""How far before a cursor a traceback may begin."""


class Read(Protocol):
    """Returns one response of a model's log."""

    def __call__(self, *, after: Mapping[str, int] | None = None, oldest_first: bool = False) -> Awaitable[ModelLog]:
        """As `model_logs`."""


async def pages(read: Read, after: Mapping[str, int]) -> AsyncIterator[ModelLog]:
    """The log from that cursor until now. A model may print faster than its log is read."""
    page = await read(after=after, oldest_first=True)
    newest = (await read(after=after)).lines if page.has_more else []
    for _ in range(PAGES_MAX):
        yield page
        is_past_end = newest and page.lines and page.lines[-1].time > newest[-1].time
        if is_past_end or not page.has_more:
            return
        page = await read(after=page.cursor, oldest_first=True)
    yield page
    yield await read(after=page.cursor)  # skips to the newest lines


async def read_selected(read: Read, after: Mapping[str, int], selector: Selector, last: int | None) -> ModelLog:
    """The selected lines after the cursor, or the last of them."""
    lines, truncated, hint = deque[ModelLogLine](maxlen=last), False, ""
    async for page in pages(read, after):
        lines += selector.select(page.lines)
        truncated, hint = truncated or page.truncated, hint or page.hint
    return replace(page, lines=list(lines), truncated=truncated and len(lines) != last, hint=hint)


async def read_filtered(read: Read, after: Mapping[str, int], wanted: LogFilter) -> ModelLog:
    """For a reader that keeps only its cursor, which may lie within a traceback."""
    selector = Selector(wanted)
    if after and (wanted.pattern or wanted.level):
        new = await read(after=after, oldest_first=True)
        if not new.lines:
            return new
        selector.select(await _lines_before(read, after))
    return await read_selected(read, after, selector, wanted.last)


async def _lines_before(read: Read, cursor: Mapping[str, int]) -> list[ModelLogLine]:
    """Those of the last seconds up to a cursor."""
    earlier = {node: max(0, at_us - CONTEXT_US) for node, at_us in cursor.items()}
    lines = [line async for page in pages(read, earlier) for line in page.lines]
    # A line does not show its place in the cursor's terms. This second read has all later ones.
    later = {line async for page in pages(read, cursor) for line in page.lines}
    return [line for line in lines if line not in later]
