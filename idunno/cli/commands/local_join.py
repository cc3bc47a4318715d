# Lets a new node join through a node that runs on this machine, so that
# the user needs neither an address nor a token.
from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.errors import Conflict, IdunnoError, Unavailable
from idunno.cli.common import running
from idunno.node.admin.local_ports import bind_problem
from idunno.node.directory.config import parse_address
from idunno.node.services.address_check import Unreachable
from idunno.node.system.bind_host import bind_host

TOKEN_S: Final = 600.0
"""How long the token is valid. It is used at once."""
END_S: Final = 5.0
"""The timeout for revoking the token. It is short, because the user waits for it."""
PORTS_MAX: Final = 20
"""How many ports are tried to find one that is free for both TCP and UDP."""


class LocalNode(msgspec.Struct, frozen=True):
    address: str
    token: str  # for one more node
    token_id: str


def find_local_node(where: str, timeout_s: float | None) -> LocalNode:
    """Find the node or cluster that `where` names. "": the cluster that runs on this machine.

    Raises IdunnoError.
    """

    async def ask() -> LocalNode:
        async with await running.connect(where or str(_running()), timeout_s) as cluster:
            token = await cluster.new_token("node", ttl_s=round(TOKEN_S))
            me = (await cluster.status()).node
            address = next(row.address for row in await cluster.members() if me == row.name)
            return LocalNode(address, token.token, token.id)

    return asyncio.run(ask())


def end_token(where: str, beside: LocalNode) -> None:
    """Revoke the token that the new node has used. Otherwise others could use it for TOKEN_S."""

    async def revoke() -> None:
        async with await running.connect(where or str(_running()), END_S) as cluster:
            await cluster.revoke_token(beside.token_id)

    try:
        asyncio.run(revoke())
    except IdunnoError as error:
        running.note(f"the token {beside.token_id} was not revoked, and is valid for {TOKEN_S / 60:.0f} min: {error}")


def _running() -> Path:
    """The directory of a node that runs on this machine.

    Raises Unavailable if there is none, Conflict if nodes of several clusters run here.
    """
    from idunno.node.directory.holder import running_nodes
    from idunno.node.directory.identity import load_identity

    first = {load_identity(node).cluster: node for node in reversed(running_nodes())}
    if not first:
        raise Unavailable(
            "no node is running on this machine: start one, or give the ADDRESS of a member and --token TOKEN"
        )
    if len(first) > 1:
        raise Conflict(
            f"nodes of {len(first)} clusters are running on this machine: give the directory of "
            f"one of them as ADDRESS: {', '.join(str(node) for node in sorted(first.values()))}"
        )
    return next(iter(first.values()))


def join_at_open_port(member: str, join_at: Callable[[str], dict[str, str]]) -> dict[str, str]:
    """Join at a free port, since a machine may have several nodes. If a firewall blocks that, take
    the port of `member`, which the manual says to open. Raises IdunnoError."""
    address = free_address(member)
    try:
        return join_at(address)
    except Unreachable as error:
        usual = f"{address.rpartition(':')[0]}:{parse_address(member)[1]}"
        if bind_problem(*parse_address(usual)):  # another node has it, so the firewall is what to change
            raise Unreachable(f"{error}; --listen HOST:PORT chooses a fixed port") from None
        return join_at(usual)


def free_address(member: str) -> str:
    """This machine as `member` (HOST:PORT) sees it, with a free port. Raises Unavailable."""
    try:
        family, _, _, _, address = socket.getaddrinfo(*parse_address(member), type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(address)  # sends nothing: the system only chooses the route, and so our address
            host = probe.getsockname()[0]
        name = parse_address(member)[0]
        is_own_name = bind_host(name) != name  # then `host` is loopback, which other members cannot reach
        shown = name if is_own_name else f"[{host}]" if ":" in host else host
        for _ in range(PORTS_MAX):
            with socket.socket(family, socket.SOCK_STREAM) as tcp, socket.socket(family, socket.SOCK_DGRAM) as udp:
                tcp.bind((host, 0))
                port = tcp.getsockname()[1]
                with contextlib.suppress(OSError):  # the port is in use for UDP
                    udp.bind((host, port))
                    return f"{shown}:{port}"
    except OSError as error:
        raise Unavailable(
            f"this machine has no route to {member} ({error.strerror}): give --listen HOST:PORT"
        ) from None
    raise Unavailable(f"no port of {host} is free for TCP and UDP: give --listen HOST:PORT")
