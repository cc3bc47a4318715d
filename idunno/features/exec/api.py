"""The RPC that runs a command in an app's container. It is stable: fields may only be added."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from idunno.wire.calls import Method, Role

WINDOW_BYTES: Final = 1024**2
"""How far a client's input may be ahead of what the worker has reported as Taken."""
type Cells = Annotated[int, msgspec.Meta(ge=0, le=65_535)]


class Size(msgspec.Struct, frozen=True, tag="size"):
    """That of the caller's terminal."""

    rows: Cells = 0
    columns: Cells = 0


class ExecRequest(msgspec.Struct, frozen=True):
    model: str
    command: list[str]
    terminal: str = ""  # the value of $TERM; "": the command has no terminal
    size: Size = Size()
    detach: bool = False


class ExecResult(msgspec.Struct, frozen=True):
    """The outcome of a command in a container."""

    exit_code: int | None  # None: it is detached; 127: no such program; 128 + N: it died of signal N
    node: str
    version: int
    warnings: list[str] = []
    error: str = ""  # why the program could not be started
    stdout: bytes = b""  # unless it went to a file
    stderr: bytes = b""


class EndOfInput(msgspec.Struct, frozen=True, tag="end"):
    pass


class Interrupt(msgspec.Struct, frozen=True, tag="interrupt"):
    """Ctrl-C, for a command without a terminal."""


class Waiting(msgspec.Struct, frozen=True, tag="waiting"):
    reason: str


class Started(msgspec.Struct, frozen=True, tag="started"):
    """From now on, the client may send."""


class Taken(msgspec.Struct, frozen=True, tag="taken"):
    """So many more bytes of input have reached the command."""

    size: int


class Errors(msgspec.Struct, frozen=True, tag="errors"):
    """The item's body is of standard error."""


type FromClient = Size | EndOfInput | Interrupt
type FromWorker = Waiting | Started | Taken | Errors
CLIENT_NOTES: Final[msgspec.msgpack.Decoder[FromClient]] = msgspec.msgpack.Decoder(FromClient)
WORKER_NOTES: Final[msgspec.msgpack.Decoder[FromWorker]] = msgspec.msgpack.Decoder(FromWorker)

EXEC: Final = Method("model.exec", ExecRequest, ExecResult, Role.USER)
"""An item without a note is standard input or output. Other notes are FromClient or FromWorker."""
