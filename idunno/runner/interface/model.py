"""The interface of a loaded model of any kind.

A model keeps no state of a caller. All that differs between two calls is in their CallContext.
"""

from __future__ import annotations

import math
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from types import MappingProxyType
from typing import Any, Final, TypeAlias

import msgspec

from idunno.base.causes.cause import NO_CAUSE, Cause, Why
from idunno.base.errors import DeadlineExceeded, InvalidArgument, ModelFailed, kind_of
from idunno.base.text import masked
from idunno.inputs.common.rows import Bad
from idunno.inputs.common.values import type_of
from idunno.inputs.tensors.feeds import Group
from idunno.models.batching import BatchPolicy
from idunno.models.kinds.interface import Truncation
from idunno.models.openai import INVOCATIONS, ApiError, Call, Handler, SlotReport, Steps
from idunno.models.signature import Parameter, Signature, TensorSpec
from idunno.runner.interface.contributions import NO_EXPLAINER, Contributions
from idunno.runner.interface.outputs import Columns
from idunno.runner.interface.web import WebApp

CHUNK_BYTES: Final = 128 * 1024 * 1024
"""The limit of input tensor bytes per call: 200 images of 3x224x224. Larger batches are split."""
ROWS_MAX: Final = 4_096
"""The limit of rows in one call, however small they are. Each output is briefly a Python value of
about 1 KB. More of them overflow the CPU cache, and take a quarter longer."""

Observer: TypeAlias = Callable[["CallContext", Group, Callable[[int], Mapping[str, Any]]], None]
"""Gets the rows that a model has run, and a function that returns a row's outputs by name."""


class Unit(Enum):
    """What the rows of a run are."""

    REQUEST = auto()
    """A request, or several that may be merged."""
    CHUNK = auto()
    """A part of a job."""
    ONE_CALL = auto()
    """Rows that belong together. They are never split, not even to find one that fails."""


class CallContext(msgspec.Struct, frozen=True):
    signature: Signature
    policy: BatchPolicy
    """The caller's. It may know more than the one that is stored with the signature."""
    params: Mapping[str, Any] = MappingProxyType({})
    """Those that the caller has given. Later calls get them too, so they must not be modified."""
    unit: Unit = Unit.REQUEST
    top_k: bool = True
    """Whether scores become their top labels, if the signature asks for that."""
    deadline_s: float = math.inf
    """By `time.monotonic`."""
    heartbeat: Callable[[float], None] | None = None
    """Gets the time of each checkpoint. The model's timeout is for the time between two."""
    observer: Observer | None = None
    contributions: bool = False
    """Whether a BatchedModel adds them to the outputs: as tensors if `top_k` is false."""
    typed: bool = False
    """Internal: whether outputs such as dates become TypedCells, for an application."""
    row_errors: bool = False
    """Whether a request gets an error for each bad row. Otherwise the first one fails it."""
    has_run: bool = False
    """Internal, for `note`: the rows were just run, which may have shown that they need none."""

    def checkpoint(self) -> None:
        """Call this between two parts of a long computation. Raises Expired."""
        now_s = time.monotonic()
        if now_s >= self.deadline_s:
            raise Expired(self.policy)
        if self.heartbeat is not None:
            self.heartbeat(now_s)

    def with_policy(self, policy: BatchPolicy | None) -> CallContext:
        return self if policy is None or policy is self.policy else msgspec.structs.replace(self, policy=policy)


class Results(msgspec.Struct, frozen=True):
    columns: Columns
    """The outputs of the rows without an error."""
    errors: dict[int, Bad] = {}
    """By position among the rows."""
    policy: BatchPolicy | None = None
    """From a BatchedModel: the context's, with what these rows have shown. The caller decides
    whether later calls get it."""


class Model(ABC):
    """Only `run` is required."""

    explainer = NO_EXPLAINER
    """Internal."""
    slots: Callable[[], SlotReport] | None = None
    """Internal."""
    on_error: Callable[[BaseException], None] = staticmethod(lambda error: None)
    """Internal."""
    web: WebApp | None = None
    """Internal."""
    inputs: Sequence[TensorSpec] = ()
    """(): model.toml specifies them."""
    parameters: Sequence[Parameter] = ()
    independent: str = ""
    """Why each row's output is known to depend on that row alone, so that requests may share a
    call. "": it is not known."""
    checks_cells = False
    """Internal: a string or missing value that it rejects in one row, it rejects in every row."""
    is_table_code = False
    """Internal: if its rows affect each other, that is meant, and not an effect of padding."""
    is_library = False
    """Internal: it has no code of its owner, so it takes any piece of a table as it is meant to."""
    truncation: Truncation | None = None
    """For a model that reads only a part of a long input. Its `count` takes rows and a context."""
    unknown_axes: frozenset[str] = frozenset()
    """The outputs whose batch axis the check must measure."""
    takes_any_strides: bool = False
    """Otherwise `run` gets C-contiguous arrays. A table's columns are column-major."""

    @abstractmethod
    def run(self, rows: Group, context: CallContext) -> Results:
        """The outputs of these rows, whose arrays it must not modify. Any exception rejects them
        all, and they are then run in parts."""

    def open(self, call: Call, context: CallContext) -> Steps:
        """Begin a response that takes steps. Raises InvalidArgument for `call.endpoint`."""
        if call.endpoint == INVOCATIONS:
            raise InvalidArgument("this version is not an MLflow model")
        raise ApiError(f"this version of the model does not serve /v1/{call.endpoint}")

    def note(self, groups: Iterable[Group], context: CallContext) -> str:
        """A warning about a request, the first rows of a job, or each chunk of a dataset. They are
        read on demand."""
        return ""

    def contributions(self, rows: Group, context: CallContext) -> Contributions:
        """Internal: for rows that `run` has taken, if the signature has `contributions`."""
        raise NotImplementedError

    def explain(self, error: BaseException, rows: Group, context: CallContext) -> str:
        """An exception of `run`, as a row error."""
        return f"{type(error).__name__}: {error}"

    def adopt(self, stored: Signature) -> Signature:
        """The signature to serve with. An earlier release may have stored it."""
        return stored

    def rows_max(self, signature: Signature) -> int:
        """How many rows a call may have."""
        size = signature.batching.size or 1
        return max(1, min(ROWS_MAX, CHUNK_BYTES // sum(map(_row_bytes, signature.inputs))) // size) * size

    def free_memory(self) -> None:  # noqa: B027 - most libraries manage their own
        """Release the memory that earlier calls kept for reuse."""


class SelfDescribing(Model):
    """A built-in model that reads its whole signature from its files. It needs no adapter."""

    @abstractmethod
    def describe(self) -> Signature:
        """The signature of a new version."""


def handler_of(model: Model, endpoint: str, context: CallContext) -> Handler:
    """What answers this endpoint of the OpenAI API. Raises ApiError."""
    if endpoint not in context.signature.endpoints:
        raise ApiError(f"this version of the model does not serve /v1/{endpoint}")
    return lambda call: model.open(replace(call, endpoint=endpoint), context)


def _row_bytes(spec: TensorSpec) -> int:
    """A dynamic axis counts as 224, the side of a common image."""
    return type_of(spec).itemsize * math.prod(224 if n is None else max(1, n) for n in spec.row_shape)


class Expired(DeadlineExceeded):
    """From a checkpoint. Unlike a timeout in the model's own code, it rejects no row."""

    def __init__(self, policy: BatchPolicy) -> None:
        """`policy`: with what the rows had shown by then."""
        super().__init__("the request timed out before the model finished")
        self.policy = policy


class BatchRejected(ModelFailed):
    """The model rejected a batch of `count` rows, for `reason`."""

    cause = Cause(Why.BATCH_REJECTED)

    def __init__(
        self, count: int, reason: str, columns: Columns | None = None, rows: Mapping[int, str] | None = None
    ) -> None:
        """`columns`: its outputs, if only their number is wrong. `rows`: the reasons by position,
        if the model names the rows."""
        reason, rows = masked(reason), {at: masked(why) for at, why in (rows or {}).items()}
        super().__init__(f"the model rejected a batch of {count}: {reason}")
        self.count, self.reason = count, reason
        self.columns, self.rows = columns, rows
        self.outputs = 0 if columns is None else len(next(iter(columns.values())))

    def due_to(self, error: BaseException) -> BatchRejected:
        """With the cause of the model's exception, if that has one."""
        return self.because(kind_of(error) or self.cause.kind)


class OutputRejected(BatchRejected):
    """The model took the rows, but an output cannot be encoded. The message blames no input."""

    cause = NO_CAUSE

    def __init__(self, count: int, reason: str) -> None:
        super().__init__(count, reason)
        self.args = (self.reason,)


class Resized(Exception):
    """A model that gets its rows whole has returned `count` outputs, and so not one for each."""

    def __init__(self, columns: Columns, rows: int) -> None:
        self.columns, self.count = columns, len(next(iter(columns.values())))
        super().__init__(f"the model returned {self.count} outputs for {rows} row{'s' * (rows != 1)}")


@dataclass(frozen=True, slots=True)
class Rejected(Bad):
    """A row that the model rejects alone."""

    reason: str = ""
    lacks_memory: bool = False
    for_output: bool = False
    kind: str = ""  # of its cause
