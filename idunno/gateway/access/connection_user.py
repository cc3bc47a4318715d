# Asks the kernel which user owns a local connection.
from __future__ import annotations

import os

from idunno.gateway.access.core.tcp_table import user_of
from idunno.wire.calls import Actor
from idunno.wire.local_user import local_actor

TABLES = ("/proc/net/tcp", "/proc/net/tcp6")


def own_user(client: tuple[str, int], server: tuple[str, int]) -> Actor | None:
    """The user of this process, if the client's end of the connection is theirs. It reads tables
    that may be long, so call it in a thread."""
    if not client[0]:  # disconnected
        return None
    for path in TABLES:
        try:
            with open(path, encoding="ascii") as table:
                user = user_of(table, client, server)
        except OSError:  # macOS has none: there only keys count
            continue
        if user is not None:
            return local_actor(user) if user == os.getuid() else None
    return None
