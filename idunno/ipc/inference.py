# The messages between the gateway and a model's process. They go over a channel: a socket pair that
# the agent creates for each process (packets.py).
#
# Rule 1: a process has at most one batch at a time, and sends exactly one response with its id. A
#         response with another id was meant for a gateway that has ended, and is ignored.
# Rule 2: a batch holds the requests of several clients. Each can be refused on its own.
# Rule 3: neither side trusts the other: what comes is decoded by its type, and lengths are checked.
# Rule 4: steps of web requests overlap. While it has any, a process also sends reports with id 0.
from __future__ import annotations

from typing import Annotated, Final, Literal, NamedTuple, TypeAlias

import msgspec

from idunno.base.causes.cause import NO_CAUSE, Cause
from idunno.base.errors import IdunnoError
from idunno.base.structs import message_decoder
from idunno.base.text import one_line
from idunno.models.hosted.web import Headers, WebRequest
from idunno.models.openai import SlotReport

ROWS_MAX: Final = 4_096
"""The limit on rows per request."""
AXES_MAX: Final = 64
"""As in numpy."""
OUTPUTS_MAX: Final = 10_000
Seconds: TypeAlias = Annotated[float, msgspec.Meta(ge=0, le=1e6)]


class RowsRequest(msgspec.Struct, frozen=True, gc=False, tag="rows"):
    """Rows as the model's inputs want them. The data has for each input the values of all rows,
    row-major and little-endian."""

    id: int
    rules: str
    """`rules_of` the signature by which the rows were packed."""
    rows: list[int]
    """The row count of each request."""
    sizes: list[int]
    """The bytes of each input."""
    tensors: bool
    """Whether the outputs come as tensors, not as JSON values."""
    left_s: float
    """The time until the deadline."""
    options: bytes = b""
    """Of all requests of the batch (models/options.py)."""


class BodyRequest(msgspec.Struct, frozen=True, gc=False, tag="bodies"):
    """Files as the clients sent them, one after another in the data. They are read as a job's
    inputs are."""

    id: int
    kind: str
    sizes: list[int]
    """The bytes of each request's file."""
    tensors: bool
    left_s: float
    options: bytes = b""
    row_errors: bool = False
    """The only request wants an error for each bad row."""


class RowsWithOptions(RowsRequest, frozen=True, gc=False, tag="rows-with-options"):
    """A gateway of 0.8.0 sends a request that has `options` with this tag."""


class BodiesWithOptions(BodyRequest, frozen=True, gc=False, tag="bodies-with-options"):
    """As RowsWithOptions."""


Step: TypeAlias = Literal["open", "try", "next", "close"]
""""try" is "open", but what cannot be streamed gets an ordinary response. The other two poll."""


class Cost(NamedTuple):
    """What speaks against giving a conversation's turn to a process, the weightiest first."""

    turns_behind: int = 0
    """The earlier turns that it would have to read."""
    load: float = 0.0
    """Its requests for each slot."""
    last_new_s: float = 0.0
    """When it last took a new conversation, from now."""


class Offer(msgspec.Struct, frozen=True):
    """A node opens the call only if its cost is at most `limit`. None: at any cost."""

    turns: list[bytes]
    limit: Cost | None


class StreamRequest(BodyRequest, frozen=True, gc=False, kw_only=True, tag="stream"):
    """One step of calls (calls.py): it opens the call `stream`, or polls some."""

    stream: int
    step: Step
    keep_s: float
    """If no poll comes within this time, its calls are closed."""
    process: int = 0
    """The number of the channel whose process has the calls. 0: the first step, for any."""
    offer: Offer | None = None
    sequence: int = 0
    """How many events have arrived. Only for web requests."""
    reads_progress: bool = False  # a process of 0.8.0 needs it to be true


class WebStep(StreamRequest, frozen=True, gc=False, kw_only=True, tag="web"):
    """One step of one request to a web app. An opening has `request`, and the body as its data."""

    request: WebRequest | None = None
    bytes_max: int = 0
    """The limit on the data of its event. 0: the process chooses."""


class WebEvent(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The response to a WebStep. Its data is the next part of the body."""

    status: Annotated[int, msgspec.Meta(ge=0, le=599)] = 0  # 0: there is no event yet
    headers: Headers = []  # in the first event
    is_last: bool = False
    waiting: Annotated[int, msgspec.Meta(ge=0)] = 0
    """The bytes that the process has ready after this event. Without a status, that announces a
    first event which is larger than the step has allowed."""


class Hurry(msgspec.Struct, frozen=True, tag="hurry"):
    """Tells an engine's process that a new call waits behind its poll. It gets no response."""


class TunnelFrame(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, tag="tunnel"):
    """A message of a tunnel (tunnels.py), in either direction. It gets no response."""

    tunnel: int
    kind: Literal["socket", "upload", "data", "credit", "end", "abort", "leave", "reset", "drain"]
    """The first two open it. "leave" ends a WebSocket with a close frame. The last two are for the
    process: "reset" aborts the tunnels of earlier gateways, and "drain" ends its heartbeats."""
    credit: Annotated[int, msgspec.Meta(ge=0)] = 0
    process: int = 0  # in the first frame: the number of its channel

    @property
    def is_last(self) -> bool:
        return self.kind in ("end", "abort", "leave")


class Refusal(msgspec.Struct, frozen=True, gc=False):
    request: int
    code: str
    text: str
    cause: Cause | None = None  # None: from 0.8.0

    @classmethod
    def of(cls, request: int, error: IdunnoError) -> Refusal:
        cause = error.cause._replace(reason=one_line(error.cause.reason, characters_max=1000))
        return cls(request, error.code, one_line(str(error), characters_max=1000), cause)


class Output(msgspec.Struct, frozen=True, gc=False):
    """An output whose values for all rows lie in the data."""

    name: str
    type: str
    """One of numpy's names, or "text" or "json": then the data has a JSON list a line, for each
    row."""
    shape: Annotated[list[int], msgspec.Meta(max_length=AXES_MAX)]
    """The shape of one row."""
    size: Annotated[int, msgspec.Meta(ge=0)]
    """In bytes."""


class CallLoad(msgspec.Struct, frozen=True, gc=False):
    """What a step of calls (calls.py) adds to a model's load. Its row is no unit of work."""

    ended: Annotated[list[Seconds], msgspec.Meta(max_length=ROWS_MAX)]  # the duration of each
    busy_s: Seconds
    waited_s: Seconds
    """Calls do not queue, but share their process. So all but one count as waiting."""
    chunks: Annotated[int, msgspec.Meta(ge=0, le=ROWS_MAX)] = 0  # of generators; each counts as a row


class BatchResponse(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The data has a line of JSON for each row, or the `outputs` one after another."""

    id: int
    rows: list[Annotated[int, msgspec.Meta(ge=0, le=ROWS_MAX)]]
    """The row count of each request; 0 if it was refused."""
    took_s: float
    """The compute time, without the wait for a chunk of a task."""
    refused: list[Refusal] = []
    outputs: Annotated[list[Output], msgspec.Meta(max_length=OUTPUTS_MAX)] = []
    notes: dict[int, str] = {}
    """By request: what its client must know of how its file was read."""
    died: str = ""
    """Set by the agent in place of a response: how the process crashed, with its last lines."""
    died_of: Cause = NO_CAUSE
    apart: bool = False
    """Each request that is not refused has `outputs` of its own, since their types or shapes
    differ."""
    streamed: bool = False
    """The one row is the progress of calls, and no output."""
    open_streams: int = 0
    """The number of calls open in the process after this response."""
    calls: CallLoad | None = None
    slots: SlotReport | None = None
    web: WebEvent | None = None
    last_begun: int | None = None
    """With `died`: the id of the last WebStep that the app was given."""
    blocks: dict[int, Annotated[int, msgspec.Meta(ge=1)]] = {}
    """By request: the bytes of its outputs as a block. These follow the lines, in this order."""
    errors_size: Annotated[int, msgspec.Meta(ge=0)] = 0
    """The data ends with so many bytes of row errors: a JSON object by position. `rows` and the
    outputs leave those rows out."""
    frame: TunnelFrame | None = None
    has_tunnels: bool = False  # in a report
    app_s: Seconds | None = None
    """How long a WebStep has waited for the app."""


BatchRequest: TypeAlias = RowsRequest | BodyRequest | StreamRequest | WebStep | RowsWithOptions | BodiesWithOptions

_ENCODER: Final = msgspec.msgpack.Encoder()
_REQUESTS: Final[msgspec.msgpack.Decoder[BatchRequest]] = msgspec.msgpack.Decoder(BatchRequest)
_TO_WEB_APP: Final[msgspec.msgpack.Decoder[BatchRequest | TunnelFrame | Hurry]] = msgspec.msgpack.Decoder(
    BatchRequest | TunnelFrame | Hurry
)
_RESPONSES: Final = msgspec.msgpack.Decoder(BatchResponse)
encode = _ENCODER.encode


decode_request: Final = message_decoder(_REQUESTS.decode, "a request to a model")
decode_for_web_app: Final = message_decoder(_TO_WEB_APP.decode, "a request to a model")
decode_response: Final = message_decoder(_RESPONSES.decode, "a response from a model")
