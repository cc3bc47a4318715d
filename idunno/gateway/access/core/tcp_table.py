# Finds the user of a local connection in the kernel's table (/proc/net/tcp and tcp6).
#
# Rule 1: only an open end has a user. The kernel lists one that was closed as root's.
from __future__ import annotations

import sys
from collections.abc import Iterable
from ipaddress import ip_address
from typing import Final

ESTABLISHED: Final = "01"
NOBODY: Final = 65_534
"""The uid that a container shows for any user that it does not know."""


def user_of(rows: Iterable[str], client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """The user that holds the client's end of the connection; None: unknown."""
    # Clients in Java and of gRPC reach an address of IPv4 from a socket of IPv6.
    prefixes = [""] if ":" in client[0] else ["", "::ffff:"]
    ends = [[_written(prefix + host, port) for host, port in (client, server)] for prefix in prefixes]
    for row in rows:
        columns = row.split()
        if columns[1:3] in ends:
            state, user, inode = columns[3], int(columns[7]), columns[9]
            return user if state == ESTABLISHED and inode != "0" and user != NOBODY else None
    return None


def _written(host: str, port: int) -> str:
    """An address as the table has it: words of 32 bits in the machine's order."""
    packed = ip_address(host.partition("%")[0]).packed
    words = [packed[at : at + 4] for at in range(0, len(packed), 4)]
    return "".join(f"{int.from_bytes(word, sys.byteorder):08X}" for word in words) + f":{port:04X}"
