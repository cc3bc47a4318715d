# Appending to a durable log and reading it back.
from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

from idunno.base.ids import Index, Term
from idunno.consensus.core.messages import Entry
from idunno.consensus.storage.log import Log


def run[T](work: Coroutine[Any, Any, T]) -> T:
    return asyncio.run(work)


async def add(log: Log, first: int, *entries: tuple[int, bytes], flush: bool = True) -> None:
    """As the core and its driver do: terms, stage, flush."""
    if first <= log.terms.last:
        log.terms.truncate(first)
    for term, payload in entries:
        log.terms.append(Term(term), len(payload))
    log.stage(Index(first), [Entry(Term(term), payload) for term, payload in entries])
    if flush:
        await log.flush()


async def content(log: Log) -> list[tuple[int, bytes]]:
    payloads = await log.read(1, log.terms.last)
    return [(log.terms.term(i) or 0, payload) for i, payload in enumerate(payloads, 1)]
