"""Keeps peers that have shown no certificate from shutting others out, and from filling the log."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Collection, Mapping
from typing import Final

from idunno.base.errors import IdunnoError

log = logging.getLogger("idunno.wire")


QUIET_S: Final = 60.0
"""The least time between two lines of one kind."""


def address_of(transport: asyncio.BaseTransport) -> str:
    """The other side's IP address; "" if it has none, or is gone already."""
    name = transport.get_extra_info("peername")
    return str(name[0]) if isinstance(name, tuple) else ""


def to_displace[T](addresses: Mapping[T, str], newcomer: str | None, busy: Collection[T] = ()) -> T | None:
    """Which connection makes room for one from the address `newcomer`. None: no connection does.

    `addresses` has the connections, oldest first. It is the oldest idle one of the address that has
    the most, so an address that reconnects in a loop displaces only its own. A busy one goes only
    for an address that has fewer, or endless calls would hold all places. A `newcomer` of None has
    a certificate, and goes before all of them.
    """
    counts = Counter(addresses.values())
    own = 0
    if newcomer is not None:
        own = counts[newcomer] = counts[newcomer] + 1
    candidates = (
        one
        for one, address in addresses.items()
        if counts[address] > own or (counts[address] == own and one not in busy)
    )
    return max(candidates, key=lambda one: (counts[addresses[one]], one not in busy), default=None)


class QuietLog:
    """Logs each event at most once in QUIET_S for each error code, with its count so far."""

    def __init__(self) -> None:
        self._counts: Counter[tuple[str, str]] = Counter()
        self._next_s: dict[tuple[str, str], float] = {}

    def add(self, event: str, error: IdunnoError, address: str) -> None:
        kind, now_s = (event, error.code), asyncio.get_running_loop().time()
        self._counts[kind] += 1
        if now_s >= self._next_s.get(kind, now_s):
            self._next_s[kind] = now_s + QUIET_S
            count = self._counts[kind]
            log.info(event, extra={"error": str(error), "code": error.code, "address": address, "count": count})
