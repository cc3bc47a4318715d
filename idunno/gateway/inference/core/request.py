# The interface in the middle of the gateway. Routes (http/,
# api/) make a Prediction of each request, and Predictions (predictions.py) has it answered.
#
# Rule 1: exactly one of `done` and `failed` is called, once and on the loop, maybe already within
#         `submit`. After `cancel` neither is.
# Rule 2: only what is plainly rows of numbers by the contract is packed by a route. Everything else
#         goes as a Body, errors included, and is read as jobs read it.
# Rule 3: whoever submits a Prediction counts its bytes, until it is answered.
from __future__ import annotations

import hashlib
import re
from collections.abc import Hashable, Iterable, Mapping
from typing import Final, NamedTuple, Protocol

import msgspec

from idunno.base.errors import IdunnoError
from idunno.ipc.inference import BatchRequest, Step
from idunno.models.signature import Signature
from idunno.models.timeouts import TIMEOUT_MAX_S

ROWS_MAX: Final = 4_096
"""In one request. `idunno infer` is made for more."""
BYTES_MAX: Final = 64 * 1024 * 1024
"""Of one request, unpacked."""
ANSWER_BYTES_MAX: Final = 256 * 1024 * 1024
DEADLINE_S: Final = 30.0
"""For a request that names none, unless its model has a timeout: see `deadline_s`."""
DEADLINE_MAX_S: Final = DEADLINE_S + TIMEOUT_MAX_S
WAITED: Final = "the request waited {:.1f} s for the model to be loaded"
"""The end of a note."""
_WAITED: Final = re.compile(f"(; )?{WAITED.replace('{:.1f}', '[0-9.]+')}$")


class Body(msgspec.Struct, frozen=True, gc=False):
    """The content of a request as it came."""

    content: bytes
    kind: str = ""
    """A hint, as the kinds of job inputs: "json", "jsonl", "csv", "npy", "image" ...; the first
    bytes decide. "": unknown."""


class StreamStep(Body, frozen=True, gc=False, kw_only=True):
    """The content of one step of a stream. The fields are those of a StreamRequest."""

    stream: int
    step: Step
    sequence: int
    keep_s: float


class PackedRows(msgspec.Struct, frozen=True, gc=False):
    """Rows by a contract: for each of its inputs the values of all rows, row-major and
    little-endian in the input's type."""

    inputs: tuple[bytes | memoryview, ...]
    rows: int
    digest: str
    """`Route.digest` of the contract that they were packed by."""


class Relayed(msgspec.Struct, frozen=True, gc=False):
    """What another node asks of this one: a question for a process, which may hold many
    requests."""

    question: BatchRequest
    data: bytes


class Tensor(msgspec.Struct, frozen=True, gc=False):
    """An output for all rows of a request."""

    name: str
    type: str
    """One of numpy's names; or "text", or "json" for what is no tensor."""
    shape: tuple[int, ...]
    """Axis 0 is the rows, unless the model gives one answer for all."""
    data: bytes
    """Row-major and little-endian; a JSON list of its items for "text" and "json"."""


class Outputs(msgspec.Struct, frozen=True, gc=False):
    """The answer to a Prediction."""

    version: int
    values: tuple[bytes, ...] = ()
    """For each row the JSON that `idunno infer` writes as its `output`."""
    tensors: tuple[Tensor, ...] = ()
    """Instead of `values`, if these were not wanted."""
    note: str = ""
    """What the client must know of how its input was read, and of a wait for the model."""

    def without_wait(self) -> Outputs:
        """As it is true of a later request."""
        return msgspec.structs.replace(self, note=_WAITED.sub("", self.note))


class Chunk(Outputs, frozen=True, gc=False):
    """The response to a step of a stream. It has one value, or none at the end."""


class Pin(NamedTuple):
    """The process that has a stream."""

    node: str | None
    """None: this one."""
    process: int


class Trip(msgspec.Struct, gc=False):
    """Of a batch to a process and back."""

    left: float
    back: float = 0.0
    compute_s: float = 0.0
    worker: str | None = None
    """The node of the process. None: this one."""
    process: int = 0
    """The number of the process's channel on that node."""


class InferenceRequest:
    """One request. A route makes a subclass that knows where the answer goes."""

    __slots__ = ("client", "content", "deadline", "deaths", "model", "over", "trip", "values", "version")

    pin: Pin | None = None
    """Only this process can serve the request."""
    sees_output = False
    """Whether an error may quote what a crashed process has printed (printed_lines.py)."""

    def __init__(
        self,
        model: str,
        content: PackedRows | Body | Relayed,
        *,
        client: Hashable,
        deadline: float,
        version: int = 0,
        values: bool = True,
    ) -> None:
        self.model, self.content = model, content
        self.client = client  # the queue goes round by it: a connection
        self.deadline = deadline  # by the loop's clock
        self.version = version  # 0: the one that serves
        self.values = values  # JSON values, or else tensors
        # What follows belongs to the inner half.
        self.deaths = 0  # of processes that had it; one in which it was stuck counts, too
        self.over = False  # answered, failed or cancelled
        self.trip: Trip | None = None  # its last one

    def done(self, answer: Outputs) -> None:
        raise NotImplementedError

    def failed(self, error: IdunnoError) -> None:
        raise NotImplementedError


class ModelRoute(msgspec.Struct, frozen=True, kw_only=True):
    """A model, as this node knows it."""

    model: str
    version: int
    """The version that serves, or would."""
    state: str
    """undeployed | deployed | failed"""
    reason: str = ""
    """Why it does not serve."""
    loading: bool = False
    """Workers are loading it; `state` is "undeployed" until they finish."""
    is_unloaded: bool = False
    """It answers nothing, although processes may hold it for jobs."""
    signature: Signature | None = msgspec.field(default=None, name="contract")
    """Without its labels. None: not known here; each request goes as a Body."""
    digest: str = ""
    """Of the contract's inputs, for Packed."""
    signature_comes: bool = msgspec.field(default=False, name="contract_comes")
    """The node is reading it. This route is replaced within seconds, with it or without."""
    holders: tuple[str, ...] = ()
    """The other nodes that have a process for it, or start one when they are asked."""
    others: tuple[ModelRoute, ...] = ()
    """The other versions that answer, because applications name them or they are on trial."""
    trial: tuple[int, int] | None = None
    """The version on trial, and the percent of the requests that it answers."""

    def of(self, version: int) -> ModelRoute | None:
        """None: that version does not answer. 0 is the one that serves."""
        if version in (0, self.version):
            return self
        return next((other for other in self.others if other.version == version), None)

    @property
    def timeout_s(self) -> float:
        """The longest that the model.toml of a version allows for a call; 0: none says it."""
        return max(one.signature.timeout_s if one.signature is not None else 0.0 for one in (self, *self.others))


def deadline_s(routes: Iterable[ModelRoute | None]) -> float:
    """For a request to these models that names none: it may wait as long as any other, and then
    have each call that model.toml allows."""
    return min(DEADLINE_S + sum(route.timeout_s for route in routes if route is not None), DEADLINE_MAX_S)


def parts_of(content: PackedRows | Body) -> tuple[bytes | memoryview, ...]:
    return content.inputs if isinstance(content, PackedRows) else (content.content,)


def digest(prediction: InferenceRequest, version: int) -> bytes:
    """Equal for equal questions to one version of a model."""
    content, parts = prediction.content, tuple[bytes | memoryview, ...]()
    if isinstance(content, PackedRows):
        kind, parts = content.digest, content.inputs
    elif isinstance(content, Body):
        kind, parts = f"file {content.kind}", (content.content,)
    else:
        kind, parts = "relayed", (content.data,)
    head = f"{prediction.model}\0{version}\0{prediction.values}\0{kind}\0{list(map(len, parts))}"
    made = hashlib.blake2b(head.encode(), digest_size=16)
    for part in parts:
        made.update(part)
    return made.digest()


class Load(NamedTuple):
    """Of one model at this node's gateway."""

    batches: int
    """Questions to processes since the gateway began."""
    waiting: int
    """Requests that no process has yet."""


class Backend(Protocol):
    """What the routes use of the inner half."""

    @property
    def routes(self) -> Mapping[str, ModelRoute]:
        """The models by name. A route is replaced when something changes, never changed."""
        ...

    @property
    def node(self) -> str:
        """The name of this node."""
        ...

    @property
    def knows_all(self) -> bool:
        """Whether a model that is not in `routes` does not exist."""
        ...

    def load(self, model: str) -> Load: ...

    def submit(self, prediction: InferenceRequest) -> None: ...

    def cancel(self, prediction: InferenceRequest) -> None:
        """The client left: forget the prediction. It may be answered already."""
        ...
