# The request type, and the interface between the inference service (service.py) and its backend
# (dispatcher.py).
#
# Rule 1: exactly one of `done` and `failed` is called, once and on the loop, maybe already within
#         `submit`. After `cancel` neither is.
# Rule 2: only what is plainly rows of numbers for the signature is packed by a protocol. Everything
#         else goes as a Body, errors included, and is read as jobs read it.
# Rule 3: whoever submits a request counts its bytes until it is finished.
from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

import msgspec

from idunno.base.causes.cause import Cause, Why
from idunno.base.errors import DeadlineExceeded, IdunnoError, Unavailable
from idunno.ipc.inference import BatchRequest, Offer, StreamRequest, WebStep
from idunno.models import results
from idunno.models.hosted.routes import ROWS, Route
from idunno.models.signature import Signature
from idunno.models.timeouts import LOAD_S, TIMEOUT_MAX_S

if TYPE_CHECKING:
    from idunno.gateway.access.core.keys import KeyState
    from idunno.ipc.tunnels import Tunnels

ROWS_MAX: Final = 4_096
"""The limit on rows per request. Larger inputs belong in a job (`idunno infer`)."""
BYTES_MAX: Final = 64 * 1024 * 1024
"""The limit on a request's decompressed size."""
RESPONSE_BYTES_MAX: Final = 256 * 1024 * 1024
DEADLINE_S: Final = 30.0
"""The default timeout of a request. `deadline_s` adds the model's own call timeout."""
DEADLINE_MAX_S: Final = DEADLINE_S + TIMEOUT_MAX_S
JUST_WAKING_S: Final = 0.25
"""A request that waits for a wake is postponed more often than this."""
LOAD_WAIT_NOTE: Final = "the request waited {:.1f} s for the model to be loaded"
_LOAD_WAIT: Final = re.compile(f"(; )?{LOAD_WAIT_NOTE.replace('{:.1f}', '[0-9.]+')}$")


class Stopping(Unavailable):
    """This gateway ends. Another one can answer, so no application's default replaces it."""


class RequestTimedOut(DeadlineExceeded):
    """A request has waited for its model until its deadline, and no other cause is known."""

    cause = Cause(Why.REQUEST_TIMED_OUT)


class Body(msgspec.Struct, frozen=True, gc=False):
    """The content of a request as it came."""

    content: bytes
    kind: str = ""
    """A hint, as the kinds of job inputs: "json", "jsonl", "csv", "npy", "image" ...; the first
    bytes decide. "": unknown."""
    options: bytes = b""
    """Encoded (models/options.py)."""


class StreamStep(Body, frozen=True, gc=False, kw_only=True):
    """The content of one step of calls (calls.py). Its channel sets `id` and `left_s`."""

    message: StreamRequest


class PackedRows(msgspec.Struct, frozen=True, gc=False):
    """Rows packed by a signature: for each of its inputs the values of all rows, row-major and
    little-endian in the input's type."""

    inputs: tuple[bytes | memoryview, ...]
    rows: int
    digest: str
    """`ModelRoute.digest` of the signature that they were packed by."""
    options: bytes = b""


class Relayed(msgspec.Struct, frozen=True, gc=False):
    """A batch that another node forwarded to a process here. It may hold many requests."""

    batch: BatchRequest
    data: bytes


class Tensor(msgspec.Struct, frozen=True, gc=False):
    """An output for all rows of a request."""

    name: str
    type: str
    """One of numpy's names; or "text", or "json" for non-tensor values."""
    shape: tuple[int, ...]
    """Axis 0 is the rows, unless the model returns one value for all."""
    data: bytes
    """Row-major and little-endian; a JSON list of its items for "text" and "json"."""

    def row(self, index: int) -> Tensor:
        """Only for numbers."""
        size = len(self.data) // self.shape[0]
        return Tensor(self.name, self.type, (1, *self.shape[1:]), self.data[index * size : (index + 1) * size])


class Outputs(msgspec.Struct, frozen=True, gc=False):
    """The result of an InferenceRequest."""

    version: int
    values: tuple[bytes, ...] = ()
    """For each row the JSON that `idunno infer` writes as its `output`."""
    tensors: tuple[Tensor, ...] = ()
    """Set instead of `values` if the request wants tensors."""
    note: str = ""
    """A note for the client on how its input was read, or on a wait for the model to load."""
    blocks: bytes = b""
    """With the option `typed`: the rows as blocks (models/results.py), if JSON loses something."""

    def as_blocks(self) -> bytes:
        return self.blocks or results.encode(results.of_values(0, self.values))

    @property
    def size(self) -> int:
        """The bytes of its rows."""
        return sum(map(len, self.values)) + sum(len(tensor.data) for tensor in self.tensors) + len(self.blocks)

    @property
    def rows(self) -> int:
        return self.tensors[0].shape[0] if self.tensors else len(self.values)

    def without_wait(self) -> Outputs:
        """For the cache: without the note about waiting for a load."""
        return msgspec.structs.replace(self, note=_LOAD_WAIT.sub("", self.note))


class PartialOutputs(Outputs, frozen=True, gc=False, kw_only=True):
    """The outputs of a request's good rows, and the others' errors as the process encoded them."""

    row_errors: bytes


class Chunk(Outputs, frozen=True, gc=False):
    """The response to a step of calls. For a client, it has no value and ends a stream."""


class Pin(NamedTuple):
    """The process that has a stream."""

    node: str | None
    """None: this one."""
    process: int


class RoundTrip(msgspec.Struct, gc=False):
    """The timing of a batch's trip to a process and back."""

    sent: float
    returned: float = 0.0
    compute_s: float = 0.0
    worker: str | None = None
    """The node of the process. None: this one."""
    process: int = 0
    """The number of the process's channel on that node."""


class InferenceRequest:
    """One request. Its sender subclasses this to receive the outcome."""

    __slots__ = (
        *("client", "content", "deadline", "failed_attempts", "finished", "load_began", "model", "trip", "values"),
        *("has_own_deadline", "postponed_until", "version", "wake_waited_s"),
    )

    pin: Pin | None = None
    """Only this process can serve the request."""
    web_step: WebStep | None = None
    """Set if it is a step of a web request."""
    is_unrepeatable = False
    """It may have effects, so it is sent again only if it has certainly not reached a process."""
    count = 1
    """How many requests of clients it stands for. A bundle of several is never split or retried: it
    fails, and its sender submits them one by one."""
    can_read_logs = False
    """Whether an error may quote what a crashed process has printed (printed_lines.py)."""
    is_background = False
    """No client waits for it. So an application's SLO and default do not apply, and its failure
    does not count for the circuit breaker."""
    times_its_client = False
    """Its transport drops a client that reads nothing, so its stream may pause for any time."""
    wants_blocks = False
    """Its response can hold infinities, so an application keeps those of its last stage."""
    row_errors = False
    """Its bad rows get errors instead of failing it. It shares no batch."""
    is_probe = False
    """The model has answered it before (health.py), so it is never poison."""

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
        self.client = client  # the unit of round robin in the queue: a connection
        self.deadline = deadline  # by the loop's clock
        self.has_own_deadline = False  # its client has set it, so no wake moves it
        self.version = version  # 0: the serving version
        self.values = values  # JSON values, or else tensors
        # The backend owns the rest.
        self.failed_attempts = 0  # attempts in which the process died or was stuck
        self.load_began = 0.0  # when a node was first asked to load the model for it
        self.wake_waited_s = self.postponed_until = 0.0  # its time in wakes, and the end of that
        self.finished = False  # done, failed or cancelled
        self.trip: RoundTrip | None = None  # the latest attempt

    @property
    def offer(self) -> Offer | None:
        """Set if it opens a conversation's turn (affinity.py)."""
        content = self.content
        if isinstance(content, Relayed) and isinstance(content.batch, StreamRequest):
            return content.batch.offer
        return content.message.offer if isinstance(content, StreamStep) else None

    @property
    def health_route(self) -> Route:
        """The route for whose health it counts (health.py)."""
        return ROWS

    def postpone(self, since: float, until: float) -> None:
        """In this time it has waited for a wake (waking.py). Times that overlap count once."""
        since = max(since, self.postponed_until)
        if since < until:
            self.postponed_until = until
            self.wake_waited_s += until - since
            if not self.has_own_deadline:
                self.deadline += until - since
            self.on_postponed(since, until)

    def on_postponed(self, since: float, until: float) -> None:
        """Leave this time out of its latency, and postpone the requests that it stands for."""

    def is_waking(self, now: float) -> bool:
        """Whether it waits for a wake. If its client gives up then, the model has not failed."""
        return self.wake_waited_s > 0 and now - self.postponed_until < JUST_WAKING_S

    def done(self, outputs: Outputs) -> None:
        raise NotImplementedError

    def failed(self, error: IdunnoError) -> None:
        raise NotImplementedError

    def chunk(self, value: bytes) -> bool:
        """Take one JSON value of a stream. Returns False to pause it until `OpenCall.resume`."""
        raise NotImplementedError

    def shadowed(self, outputs: Outputs) -> None:
        """The model's shadow has answered the same input, after `done`."""

    def keep(self, model: str, outputs: Outputs, is_shadow: bool) -> None:
        """A tracked model has returned these outputs inside the application. After `done`."""


class ModelRoute(msgspec.Struct, frozen=True, kw_only=True):
    """A model, as this node knows it."""

    model: str
    version: int
    """The version that serves, or would."""
    state: str
    """undeployed | deployed | failed"""
    reason: str = ""
    """Why it does not serve, for any caller."""
    private_reason: str = ""
    """The same for its owners and admins, if they may know more."""
    loading: bool = False
    """Workers are loading it; `state` is "undeployed" until they finish."""
    is_unloaded: bool = False
    """It serves no requests, although processes may hold it for jobs."""
    is_stopped: bool = False
    """By `idunno stop`, so its refusals are no faults."""
    fits_nowhere: bool = False
    """No available node has what it requires."""
    signature: Signature | None = msgspec.field(default=None, name="contract")
    """Only with the labels that name columns. None: not known here; each request goes as a Body."""
    digest: str = ""
    """The digest of the signature's inputs, for PackedRows."""
    signature_pending: bool = msgspec.field(default=False, name="contract_comes")
    """The node is reading the signature, and replaces this route within seconds in any case."""
    holders: tuple[str, ...] = ()
    """The nodes that have a process for it, or start one on demand."""
    others: tuple[ModelRoute, ...] = ()
    """The other versions that are served, because an application or a rollout names them."""
    rollout: tuple[int, int] | None = msgspec.field(default=None, name="trial")
    """The canary or shadow, or else a version whose replicas on GPUs are being replaced, and its
    percentage of the requests."""
    has_rule: bool = False
    """A rule judges the rollout."""
    owner: str = ""
    owner_is_admin: bool = False
    owners: tuple[str, ...] = ()
    """Its owner and co-owners."""
    is_public: bool = False
    """By its settings."""
    public_owners: tuple[str, ...] = ()
    """The users whose `public=USER` addresses serve it. The last one owns it."""
    is_tracked: bool = False
    """Its responses are kept, to be compared with labels (features/accuracy/)."""
    has_network: bool = False
    """Its answers may change, and its rows may have effects."""
    has_volume: bool = False
    """Its only process ends before the next one starts, and no row that it may have run is
    repeated."""
    volume_holder: str = ""
    """The only node that may serve it. It gets the requests also before it has reported ready."""
    may_vary: bool = False
    """Its answers may change with its secrets, or with its name's variables."""
    stop_s: float = 0.0
    """With a volume: the longest stop of its process."""
    wake_s: float = 0.0
    """The longest that a request waits for its wake. 0: it does not sleep."""
    links_wake_s: float = 0.0
    """The same for all that its links lead to, together."""

    def of(self, version: int) -> ModelRoute | None:
        """The route of `version` (0: the serving version), or None if it is not served."""
        if version in (0, self.version):
            return self
        return next((other for other in self.others if other.version == version), None)

    def is_owned_by(self, user: str, role: str) -> bool:
        return user in self.owners or role == "admin"

    def reason_for(self, state: KeyState | None) -> str:
        """Why it does not serve, as far as the holder of this key may know."""
        if state is not None and not state.key.allow and self.is_owned_by(state.key.user, state.key.role):
            return self.private_reason or self.reason
        return self.reason

    @property
    def shown_state(self) -> str:
        """The state for an error. "undeployed" would read as deleted when only its node is away."""
        return "unavailable" if self.fits_nowhere else self.state

    @property
    def may_replay(self) -> bool:
        """Whether it may get a copy of a request that another version answers."""
        return not self.has_network or (self.signature is not None and self.signature.declares_rows)

    @property
    def is_stepwise(self) -> bool:
        return self.signature is not None and self.signature.stepwise

    @property
    def timeout_s(self) -> float:
        """The longest that a setting or a version's model.toml allows for a call; 0: none does."""
        return max(one.signature.timeout_s if one.signature is not None else 0.0 for one in (self, *self.others))

    @property
    def allowance_s(self) -> float:
        """How much longer than usual its requests may take."""
        return self.timeout_s + self.restart_s + self.links_wake_s

    @property
    def restart_s(self) -> float:
        """How much longer its requests wait, because no process serves while it stops and loads."""
        if not self.has_volume:
            return 0.0
        return self.stop_s + (LOAD_S if self.signature is None else max(LOAD_S, self.signature.load_timeout_s))


def deadline_s(routes: Iterable[ModelRoute | None]) -> float:
    """The default timeout of a request to these models: the usual wait, plus their allowances."""
    known = [route for route in routes if route is not None]
    if any(route.is_stepwise for route in known):  # each of its steps has a timeout (calls.py)
        return DEADLINE_MAX_S
    return min(DEADLINE_S + sum(route.allowance_s for route in known), DEADLINE_MAX_S)


def wakes_s(routes: Iterable[ModelRoute | None]) -> float:
    """What a timeout that cannot be postponed must allow for the wakes of these models."""
    return sum(max(one.wake_s for one in (route, *route.others)) for route in routes if route is not None)


def parts_of(content: PackedRows | Body) -> tuple[bytes | memoryview, ...]:
    return content.inputs if isinstance(content, PackedRows) else (content.content,)


def digest(request: InferenceRequest, version: int) -> bytes:
    """Equal for equal requests to one version of a model."""
    content, parts = request.content, tuple[bytes | memoryview, ...]()
    if isinstance(content, PackedRows):
        kind, parts = content.digest, (*content.inputs, content.options)
    elif isinstance(content, Body):
        kind, parts = f"file {content.kind}", (content.content, content.options)
    else:
        kind, parts = "relayed", (content.data,)
    prefix = f"{request.model}\0{version}\0{request.values}\0{kind}\0{list(map(len, parts))}"
    hasher = hashlib.blake2b(prefix.encode(), digest_size=16)
    for part in parts:
        hasher.update(part)
    return hasher.digest()


class Load(NamedTuple):
    """The load of one model at this gateway."""

    batches: int
    """The number of batches sent since the gateway started."""
    waiting: int
    """The number of queued requests."""


class Backend(Protocol):
    """What the inference service needs of the dispatcher."""

    run_in_steps: Callable[[InferenceRequest], None]
    """Set by the service. It takes over the requests of applications to a stepwise model."""

    @property
    def routes(self) -> Mapping[str, ModelRoute]:
        """The models by name. A route is replaced when something changes, never changed."""
        ...

    @property
    def node(self) -> str:
        """The name of this node."""
        ...

    @property
    def is_caught_up(self) -> bool:
        """Whether the node has reported all models, so that `routes` is complete."""
        ...

    def load(self, model: str) -> Load: ...

    def submit(self, request: InferenceRequest) -> None: ...

    async def tunnels_to(self, pin: Pin) -> Tunnels:
        """Those of the channel or link that leads to this process. Raises ModelFailed."""
        ...

    def forget_poison(self, model: str) -> None:
        """Accept the requests again during which the model has crashed: they were not the cause."""
        ...

    def cancel(self, request: InferenceRequest) -> None:
        """The client left: drop the request. It may be finished already."""
        ...
