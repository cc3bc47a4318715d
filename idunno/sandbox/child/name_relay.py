# Forwards the DNS queries of a process, which has only TCP, to a server that may have only UDP.
#
# Rule 1: datagrams go only to port 53 of a server in /etc/resolv.conf, and are standard queries.
# Rule 2: if the server does not answer, the connection ends, and glibc asks the next server.
from __future__ import annotations

import asyncio
import ipaddress
import logging
import re
import socket
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

log = logging.getLogger("idunno.worker")

DNS_PORT: Final = 53
RESOLV_CONF: Final = Path("/etc/resolv.conf")
CONNECTION_S: Final = 10.0
"""As long as glibc waits for a server by default, in two attempts."""
RESEND_S: Final = 1.0
TCP_AFTER_S: Final = 0.2
"""The head start of UDP. Some networks drop it, and answer only TCP."""
QUERIES_MAX: Final = 8
"""On one connection. glibc sends two: for IPv4 and IPv6."""
HEADER_BYTES: Final = 12
QUERY_BYTES_MAX: Final = 512
RESPONSE_BYTES_MAX: Final = 65_535
_RESPONSE_OR_OPCODE, _TRUNCATED = 0xF8, 0x02  # in the header's third byte


def name_servers() -> list[str]:
    """Those of the machine. Raises OSError."""
    text = RESOLV_CONF.read_text(encoding="ascii", errors="replace") if RESOLV_CONF.exists() else ""
    lines = [line.split() for line in text.splitlines()]
    servers = [words[1] for words in lines if len(words) > 1 and words[0] == "nameserver"]
    return servers or ["127.0.0.1"]  # glibc's default


def name_server_at(address: bytes) -> str:
    """The machine's name server with this packed IP address; "" if it has none. Raises OSError."""
    for server in name_servers():
        with suppress(ValueError):  # glibc skips such a line, too
            if ipaddress.ip_address(server).packed == address:
                return server
    return ""


def is_query(message: bytes) -> bool:
    return HEADER_BYTES <= len(message) <= QUERY_BYTES_MAX and not message[2] & _RESPONSE_OR_OPCODE


def name_in(query: bytes) -> str:
    """The name that it asks for; "" if that is no usual host name."""
    labels, rest = [], query[HEADER_BYTES:]
    while rest and (length := rest[0]):
        labels.append(rest[1 : 1 + length])
        rest = rest[1 + length :]
    name = b".".join(labels).lower()
    return name.decode() if re.fullmatch(rb"[\w.-]+", name) else ""


def as_datagram(response: bytes, query: bytes) -> bytes:
    """The response, or one that tells the client to ask over TCP if it is too long for UDP."""
    if len(response) <= QUERY_BYTES_MAX:
        return response
    return response[:2] + bytes([response[2] | _TRUNCATED, response[3]]) + query[4:]


async def relay(connection: socket.socket, server: str, port: int = DNS_PORT) -> None:
    """Answer the queries on `connection`, which are framed as over TCP, and close it."""
    reader, writer = await asyncio.open_connection(sock=connection)
    try:
        async with asyncio.timeout(CONNECTION_S):
            for _ in range(QUERIES_MAX):
                query = await _read_message(reader)
                if not is_query(query):
                    return
                if not (response := await ask(query, server, port)):
                    return
                if writer.is_closing():
                    return
                writer.write(_framed(response))
    except asyncio.IncompleteReadError:
        return  # the process has no more queries
    except OSError as error:
        log.debug("look-up of a model not answered", extra={"server": server, "error": repr(error)})
    finally:
        writer.transport.abort()  # `close` would wait for a process that does not read


async def ask(query: bytes, server: str, port: int) -> bytes:
    """The first whole response, or else a truncated one. Empty: the server refuses both ways."""
    over_udp = asyncio.create_task(_over_udp(query, server, port))
    attempts = [over_udp]
    try:
        await asyncio.wait(attempts, timeout=TCP_AFTER_S)
        if over_udp.done() and _is_whole(over_udp.result()):
            return over_udp.result()
        attempts.append(asyncio.create_task(_over_tcp(query, server, port)))
        pending = set(attempts)
        while pending:
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for attempt in done:
                if _is_whole(attempt.result()):
                    return attempt.result()
        return over_udp.result()
    finally:
        for attempt in attempts:
            attempt.cancel()


async def _over_udp(query: bytes, server: str, port: int) -> bytes:
    loop = asyncio.get_running_loop()
    try:
        family, kind, _, _, address = socket.getaddrinfo(
            server, port, type=socket.SOCK_DGRAM, flags=socket.AI_NUMERICHOST
        )[0]
        with socket.socket(family, kind) as datagrams:
            datagrams.setblocking(False)
            datagrams.connect(address)
            while True:
                datagrams.send(query)
                with suppress(TimeoutError):  # a datagram is lost
                    async with asyncio.timeout(RESEND_S):
                        response = b""
                        while response[:2] != query[:2]:  # the id
                            response = await loop.sock_recv(datagrams, RESPONSE_BYTES_MAX)
                        return response
    except OSError as error:
        log.debug("name server not reached over UDP", extra={"server": server, "error": str(error)})
        return b""


async def _over_tcp(query: bytes, server: str, port: int) -> bytes:
    try:
        reader, writer = await asyncio.open_connection(server, port)
        with closing(writer):
            writer.write(_framed(query))
            return await _read_message(reader)
    except (OSError, asyncio.IncompleteReadError) as error:
        log.debug("name server not reached over TCP", extra={"server": server, "error": str(error)})
        return b""


def _is_whole(response: bytes) -> bool:
    return len(response) >= HEADER_BYTES and not response[2] & _TRUNCATED


def _framed(message: bytes) -> bytes:
    return len(message).to_bytes(2) + message


async def _read_message(reader: asyncio.StreamReader) -> bytes:
    return await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
