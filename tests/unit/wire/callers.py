# A caller over a socket or within the process.
from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

import pytest

from idunno.wire.calls import Actor, Peer, Role
from idunno.wire.rpc import Connection, LocalCaller, Server, connect_unix
from tests.unit.wire.support import (
    Story,
    serving_unix,
)

ADMIN = Peer(Actor("ann", Role.ADMIN))


@contextlib.asynccontextmanager
async def calling(way: str) -> AsyncIterator[tuple[Connection, Server, Story]]:
    """A caller with an admin's rights, over a Unix socket or within the process."""
    async with serving_unix() as (path, server, story):
        caller = LocalCaller(server, ADMIN) if way == "local" else await connect_unix(path, 5)
        try:
            yield caller, server, story
        finally:
            await caller.close()


WAYS = pytest.mark.parametrize(("loop", "way"), [("asyncio", "unix"), ("uvloop", "unix"), ("asyncio", "local")])
