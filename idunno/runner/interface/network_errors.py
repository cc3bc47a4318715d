"""Recognises a connection that the sandbox has refused, in the exception of any client library."""

from __future__ import annotations

import errno
import os
import re
import socket
import traceback
from collections.abc import Iterator
from typing import Final

from idunno.base.sockets.link_local import is_closed
from idunno.models.hosted import link_advice
from idunno.models.hosted.access import PORTS_VARIABLE
from idunno.models.hosted.downloads import FETCHED_VARIABLE
from idunno.models.hosted.link_advice import METADATA, ONLINE, OWN_KEYS, Advice, for_download
from idunno.runner.interface.download_calls import is_download
from idunno.sandbox.child import restrictions

ERRORS_MAX: Final = 32
"""A chain of exceptions may be a cycle."""
_DENIED: Final = re.compile(r"(?:socket|connect).{0,200}(?:Operation not permitted|Permission denied)")
"""For libraries in C, such as libpq, whose errors have only a text."""
_PORT: Final = re.compile(r"\bport[ =](\d{1,5})\b")


def network_hint(error: BaseException) -> str:
    """The option that would allow the connection; "" for any other error."""
    return network_advice(chain_of(error)).text


def granted_ports() -> list[int]:
    return [int(port) for port in os.environ.get(PORTS_VARIABLE, "").split(",") if port.isdecimal()]


def network_advice(errors: list[BaseException]) -> Advice:
    """For a chain of exceptions. It is empty unless a connection was refused."""
    if restrictions.applied is not None and restrictions.applied.has_whole_network:
        return Advice()
    granted = granted_ports()
    has_fetched = FETCHED_VARIABLE in os.environ
    if has_fetched and (advice := _offline_advice(errors)).text:
        return advice
    if not any(_is_denied(one) or (not granted and _is_unreachable(one)) for one in errors):
        return Advice()
    hosts = [frame.f_locals.get("host") for one in errors for frame, _ in traceback.walk_tb(one.__traceback__)]
    host = next((one for one in reversed(hosts) if isinstance(one, str)), "")
    was_dialled = any(isinstance(one, OSError) and one.errno == errno.EACCES for one in errors)  # by Python
    if is_closed(host) or (was_dialled and is_closed(restrictions.last_host)):
        return OWN_KEYS.after(f"the sandbox refused {METADATA}")
    port = next((int(port) for one in reversed(errors) for port in _ports(one)), 0)
    if port in granted:
        return Advice()
    if is_download(frame for one in errors for frame, _ in traceback.walk_tb(one.__traceback__)):
        return for_download(has_fetched=has_fetched)
    ports = ",".join(map(str, [*granted, port or "PORT"]))
    grant = Advice(f"to let it connect over TCP, deploy it with `--network {ports}`", (*granted, port) if port else ())
    if link_advice.is_service_name(host) or port in link_advice.current.keyless_ports:
        return link_advice.current.advice(host, port, grant)
    return grant


def _offline_advice(errors: list[BaseException]) -> Advice:
    """Hugging Face's client then fails without a connection."""
    names = {base.__name__ for one in errors for base in type(one).__mro__}
    if "LocalEntryNotFoundError" in names:
        return for_download(has_fetched=True)
    return ONLINE if "OfflineModeIsEnabled" in names else Advice()


def chain_of(error: BaseException) -> list[BaseException]:
    """The exception, and those that have led to it."""
    errors = [error]
    for one in errors:
        members = one.exceptions if isinstance(one, BaseExceptionGroup) else ()
        inner = [other for other in (one.__cause__ or one.__context__, *members) if other is not None]
        errors += inner[: ERRORS_MAX - len(errors)]
    return errors


def _is_denied(error: BaseException) -> bool:
    if not isinstance(error, PermissionError):
        return _DENIED.search(str(error)) is not None
    # Only `connect` gives EACCES without a file. EPERM may also mean a process.
    codes = [frame.f_code for frame, _ in traceback.walk_tb(error.__traceback__)]
    in_socket = any(code.co_filename == socket.__file__ or "create_connection" in code.co_name for code in codes)
    return error.filename is None and (error.errno == errno.EACCES or in_socket)


def _is_unreachable(error: BaseException) -> bool:
    """If it cannot create a socket, psycopg's error has no text at all."""
    name = type(error).__module__.removesuffix("2"), type(error).__name__
    return isinstance(error, socket.gaierror) or name in (("psycopg", "OperationalError"), ("aiodns.error", "DNSError"))


def _ports(error: BaseException) -> Iterator[str]:
    """Python's errors do not name the address, but the frames that connect have it."""
    yield from _PORT.findall(str(error))
    for frame, _ in reversed(list(traceback.walk_tb(error.__traceback__))):
        for name, value in list(frame.f_locals.items()):
            is_address = "addr" in name and isinstance(value, tuple) and len(value) > 1
            port = value[1] if is_address else value if name == "port" else None
            if type(port) is int and 0 < port < 65536:
                yield str(port)
