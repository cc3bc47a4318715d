# What planning finds out about a job's input, so that all its tasks read and run it alike.
#
# Rule 1: a model's process writes a plan, so the node trusts none of it.
# Rule 2: a task can do without `index` and `schema`: it then finds them in the whole input.
from __future__ import annotations

from bisect import bisect_left, bisect_right
from typing import Annotated, Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.models.batching import IF_INDEPENDENT, BatchPolicy, from_stored, to_stored
from idunno.models.signature import Column

BYTES_MAX: Final = 32 * 1024
"""The state machine keeps a plan until its job has finished, and each lease carries it."""
ONE_CALL_CELLS_MAX: Final = 50_000_000
"""The limit of a table that the model gets in one call: 400 MB as numbers, in about four copies."""
ONE_CALL_BYTES_MAX: Final = 2 * 1024**3
"""The limit of its file."""


class Index(msgspec.Struct, frozen=True, omit_defaults=True):
    """The parts of a file that can be read without the others."""

    rows: list[int]
    """The first row of each part, and then the row count."""
    offsets: list[int]
    """Where each part begins, and where the last one ends."""
    shared: list[tuple[int, int]] | None = None
    """The byte ranges that every reader needs, such as a header. None: it needs all."""
    late_fields: tuple[str, ...] = ()
    """The needed fields of JSON Lines that the first rows lack."""

    def parts(self, first: int, last: int) -> range:
        """The parts with the rows [first, last)."""
        return range(bisect_right(self.rows, first) - 1, min(bisect_left(self.rows, last), len(self.rows) - 1))

    def ranges(self, first: int, last: int) -> list[tuple[int, int]] | None:
        """The bytes that these rows need. None: all."""
        parts = self.parts(first, last)
        if self.shared is None or len(self.offsets) != len(self.rows) or parts.start < 0 or not parts:
            return None
        return [(self.offsets[parts.start], self.offsets[parts.stop]), *self.shared]


class Verdict(msgspec.Struct, frozen=True, omit_defaults=True):
    """How the job's rows are divided into calls. It is the stored form of a BatchPolicy."""

    batched: bool | None
    whole: bool = False
    missing_apart: bool = False
    why: str = ""

    @staticmethod
    def of(policy: BatchPolicy) -> Verdict:
        batched, missing_apart, why = to_stored(policy)
        return Verdict(batched, policy.whole, missing_apart, why)

    def applied_to(self, policy: BatchPolicy) -> BatchPolicy:
        if self.batched is None or policy.whole:
            return policy
        mode, reason, detail = from_stored(self.batched, self.missing_apart, self.why)
        return msgspec.structs.replace(policy, mode=mode, reason=reason, detail=detail, whole=self.whole)


class Plan(msgspec.Struct, frozen=True, omit_defaults=True):
    verdict: Verdict | None = None  # None: that of the model's signature
    one_call: bool = False  # the rows of a task belong together
    index: Index | None = None
    schema: tuple[Column, ...] | None = None  # for a DataFrame
    task_rows: int = 0  # the size of a stepwise model's tasks; 0: their time decides it


def one_call_rows(count: int, width: int, file_bytes: int) -> int:
    """The most rows of such an input that the model may get in one call."""
    return max(1, min(ONE_CALL_CELLS_MAX // width, count * ONE_CALL_BYTES_MAX // max(1, file_bytes)))


def check_one_call(count: int, rows_max: int) -> None:
    """Raises InvalidArgument if the rows are too many for one call."""
    if count > rows_max:
        raise InvalidArgument(
            f"the model must get all {count:,} rows in one call, but the limit for this table is {rows_max:,}: divide "
            f"the input where rows do not belong together, or, {IF_INDEPENDENT}"
        )


def encode(plan: Plan) -> bytes:
    content = msgspec.msgpack.encode(plan)
    return content if len(content) <= BYTES_MAX else encode(msgspec.structs.replace(plan, index=None, schema=None))


def decode(content: bytes) -> Plan:
    """Raises InvalidArgument."""
    try:
        return msgspec.msgpack.decode(content, type=Plan) if content else Plan()
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InvalidArgument(f"the job's plan cannot be read: {error}") from error


class _Size(msgspec.Struct):
    task_rows: Annotated[int, msgspec.Meta(ge=0)] = 0


def task_rows(content: bytes) -> int:
    """`Plan.task_rows`, without the cost of the rest. An invalid plan fails the job's tasks."""
    try:
        return msgspec.msgpack.decode(content, type=_Size).task_rows if content else 0
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return 0
