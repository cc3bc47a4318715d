# The messages of calls, which are all responses that take steps. They are the data of a
# StreamRequest: an Opening if its options name an endpoint, else a generator's input; later a Poll.
# Each is answered by one line, a list of Progress.
from __future__ import annotations

from typing import Annotated, Final

import msgspec

from idunno.base.causes.cause import Cause
from idunno.base.structs import message_decoder

Count = Annotated[int, msgspec.Meta(ge=0)]
NO_JSON: Final = msgspec.Raw()
"""Only this very object is left out of a message."""
LOST_STREAM: Final = "the model's process has lost this stream: send the request again"


class Opening(msgspec.Struct, frozen=True, gc=False):
    body: bytes  # JSON
    file: bytes = b""


class Poll(msgspec.Struct, frozen=True, gc=False):
    """The calls that one gateway has in one process, or one generator."""

    wanted: dict[int, Count]  # by id: how many events have arrived, so that a lost response is repeated
    paused: list[int] = []  # their clients have no room
    cancelled: list[int] = []


class Failure(msgspec.Struct, frozen=True, gc=False):
    message: str
    status: Annotated[int, msgspec.Meta(ge=400, le=599)]
    code: str | None = None
    param: str | None = None
    cause: Cause | None = None  # None: from 0.8.0


class Ending(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A Reply (models/openai.py), or an error."""

    json: msgspec.Raw = NO_JSON
    text: str | None = None
    failure: Failure | None = None
    note: str = ""
    prompt_tokens: Count = 0
    completion_tokens: Count = 0


class Progress(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    call: int
    events: list[msgspec.Raw] = []
    ending: Ending | None = None
    is_lost: bool = False  # the process does not have this call


encode: Final = msgspec.msgpack.Encoder().encode
decode_opening: Final = msgspec.msgpack.Decoder(Opening).decode
decode_poll: Final = msgspec.msgpack.Decoder(Poll).decode
decode_progress: Final = message_decoder(msgspec.json.Decoder(list[Progress]).decode, "a response from a model")
