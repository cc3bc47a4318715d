"""What a process and the child that runs its model send each other: messages with data."""

from __future__ import annotations

import socket
import struct
from typing import Final

import msgspec

from idunno.base.causes.cause import Cause
from idunno.models.results import OutputColumn
from idunno.models.signature import Signature

_SIZES: Final = struct.Struct("<QQ")


class Load(msgspec.Struct, frozen=True, tag=True):
    kind: str
    folder: str
    threads: int
    signature: Signature | None


class Loaded(msgspec.Struct, frozen=True, tag=True):
    signature: Signature
    execution: str


class Run(msgspec.Struct, frozen=True, tag=True):
    """The order to score a file, which is the message's data."""

    kind: str
    chosen: bytes
    row_errors: bool


class RunResult(msgspec.Struct, frozen=True, tag=True):
    """The results of a Run: those of a Block, but for any number of rows."""

    count: int
    outputs: list[OutputColumn]
    errors: dict[int, str]
    note: str


class Working(msgspec.Struct, frozen=True, tag=True):
    """The model has passed a checkpoint, so its timeout begins again."""


class Failed(msgspec.Struct, frozen=True, tag=True):
    code: str
    text: str
    cause: Cause


type Message = Load | Loaded | Run | RunResult | Working | Failed
_DECODER: Final[msgspec.msgpack.Decoder[Message]] = msgspec.msgpack.Decoder(Message)


def send(connection: socket.socket, message: Message, data: bytes = b"") -> None:
    """Raises OSError."""
    head = msgspec.msgpack.encode(message)
    # Without the flag, a program that does not ignore SIGPIPE would die with its child.
    for part in filter(None, (_SIZES.pack(len(head), len(data)) + head, data)):
        connection.sendall(part, getattr(socket, "MSG_NOSIGNAL", 0))


def receive(connection: socket.socket) -> tuple[Message, bytes]:
    """Raises EOFError, OSError."""
    head_size, data_size = _SIZES.unpack(_read(connection, _SIZES.size))
    return _DECODER.decode(_read(connection, head_size)), _read(connection, data_size)


def _read(connection: socket.socket, size: int) -> bytes:
    parts = []
    while size:
        parts.append(connection.recv(min(size, 1 << 20)))
        if not parts[-1]:
            raise EOFError
        size -= len(parts[-1])
    return b"".join(parts)
