# Encodes and decodes typed messages and frame headers as MessagePack.
#
# Rule 1: `decode` is total: any bytes give a message of the asked type or a DecodeError.
# Rule 2: unknown fields are ignored, because a newer peer may send them. Data in which nothing may
#         be ignored (log, snapshots) never comes through here.
from __future__ import annotations

from typing import Annotated, Any, Final

import msgspec

from idunno.base.causes.cause import Cause
from idunno.base.errors import DecodeError, IdunnoError, received
from idunno.base.version import VERSION
from idunno.wire.calls import BODY_BYTES_MAX, Role

DEADLINE_MS_MAX: Final = 7 * 24 * 3600 * 1000
"""The longest time that a call may be in progress: a week. That is longer than any long poll or
transfer, and short enough for any timer."""
_ERROR_TEXT_MAX: Final = 4096  # characters; an error is a line or a few

_encoder: Final = msgspec.msgpack.Encoder()
# There is one for each message type, so the code bounds their number.
_decoders: Final[dict[Any, msgspec.msgpack.Decoder[Any]]] = {}


class RequestHead(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Header of REQUEST and NOTIFY. It is an array, so that the method name stands first and no
    keys are sent."""

    method: str
    left_ms: Annotated[int, msgspec.Meta(ge=0, le=DEADLINE_MS_MAX)]  # to the caller's deadline
    request: msgspec.Raw  # the method's request message
    stream: bool = False  # items of the caller follow, up to its END
    actor: tuple[str, Role] | None = None  # on whose behalf a node asks
    key: str = ""  # of that actor


class ErrorHead(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Header of ERROR."""

    code: str
    text: str
    cause: Cause | None = None  # None: from 0.8.0


class Greeting(msgspec.Struct, frozen=True):
    """Header of NOTIFY 0, the first frame of the caller, and then of the node that admits it."""

    name: str = ""
    """Of a node that is called, for error messages and logs."""
    release: str = ""
    """Release 0.8.0 names none. The next release can refuse it by that."""
    echoes: bool = False
    """Whether this side returns echoes (stalls.py), as all releases from 0.8.0 on do."""
    body_bytes_max: int = BODY_BYTES_MAX
    """Release 0.8.0 sends smaller frames unless it is told this."""

    @property
    def is_too_old(self) -> bool:
        return not self.echoes


def encode_greeting(name: str = "") -> bytes:
    return encode(Greeting(name, VERSION, echoes=True))


def encode(message: object) -> bytes:
    """A message as MessagePack."""
    return _encoder.encode(message)


def decode[T](data: bytes | memoryview | msgspec.Raw, kind: type[T]) -> T:
    """The message of type `kind` in `data`. Raises DecodeError for anything else."""
    decoder = _decoders.get(kind)
    if decoder is None:
        decoder = _decoders[kind] = msgspec.msgpack.Decoder(kind)
    try:
        message: T = decoder.decode(data)
    except (msgspec.MsgspecError, ValueError, OverflowError, RecursionError) as error:
        raise DecodeError(f"not a valid {kind.__name__}: {error or type(error).__name__}") from None
    return message


def encode_request(
    method: str,
    left_ms: int,
    request: msgspec.Struct | msgspec.Raw,
    stream: bool = False,
    actor: tuple[str, Role] | None = None,
    key: str = "",
) -> bytes:
    """Bytes that decode to a RequestHead. The request is written in its place, not first into bytes
    of its own."""
    return encode((method, left_ms, request, stream, actor, key))


def encode_error(error: IdunnoError) -> bytes:
    # A lone surrogate in a name must not break the response.
    text = str(error).encode("utf-8", "replace").decode()
    return encode(ErrorHead(error.code, text[:_ERROR_TEXT_MAX], error.cause.shortened()))


def decode_error(data: bytes) -> IdunnoError:
    """The error that the other side raised. Raises DecodeError."""
    head = decode(data, ErrorHead)
    return received(head.code[:_ERROR_TEXT_MAX], head.text[:_ERROR_TEXT_MAX], head.cause)
