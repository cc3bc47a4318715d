# The interface of a loaded model of any kind, in the model process.
#
# Rule 1: a runtime is imported only in the model process. The agent knows only its name.
# Rule 2: a row that is invalid, or that the model rejects, gets a row error.
from __future__ import annotations

from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

import msgspec

from idunno.base.errors import ModelFailed
from idunno.inputs.common.rows import Array, Bad, Chunk
from idunno.inputs.tensors.feeds import Group
from idunno.models.signature import Signature
from idunno.runner.interface.outputs import Columns


class RowOutput(msgspec.Struct, frozen=True, gc=False):
    """A model's output for one row: a JSON value (numbers, strings, lists, dicts)."""

    output: object


class BatchRejected(ModelFailed):
    """The model rejected a batch of `count` rows, for `reason`."""

    def __init__(
        self, count: int, reason: str, columns: Columns | None = None, rows: Mapping[int, str] | None = None
    ) -> None:
        """`columns`: its outputs, if only their number is wrong. `rows`: the reasons by position,
        if the model names the rows."""
        super().__init__(f"the model rejected a batch of {count}: {reason}")
        self.count, self.reason = count, reason
        self.columns, self.rows = columns, rows or {}
        self.outputs = 0 if columns is None else len(next(iter(columns.values())))


class OutputRejected(BatchRejected):
    """The model took the rows, but an output cannot be encoded. The message blames no input."""

    def __init__(self, count: int, reason: str) -> None:
        super().__init__(count, reason)
        self.args = (reason,)


class Resized(Exception):
    """A model that gets its rows whole has returned `count` outputs, and so not one for each."""

    def __init__(self, columns: Columns, rows: int) -> None:
        self.columns, self.count = columns, len(next(iter(columns.values())))
        super().__init__(f"the model returned {self.count} outputs for {rows} row{'s' * (rows != 1)}")


class Results(NamedTuple):
    """The outcome of a chunk."""

    columns: Columns  # of the rows without an error
    errors: dict[int, Bad]  # by position

    @staticmethod
    def of_rows(rows: Sequence[RowOutput | Bad]) -> Results:
        errors = {position: one for position, one in enumerate(rows) if isinstance(one, Bad)}
        return Results({"": [one.output for one in rows if not isinstance(one, Bad)]}, errors)


@dataclass(frozen=True, slots=True)
class Rejected(Bad):
    """A row that the model rejects alone."""

    reason: str = ""
    lacks_memory: bool = False
    for_output: bool = False


Watcher: TypeAlias = Callable[[Signature, Group, Callable[[int], Mapping[str, Any]]], None]
"""Called for each group that a model has run. The function returns a row's outputs by name."""


def named_outputs(signature: Signature, result: RowOutput | Bad) -> Mapping[str, Any]:
    if isinstance(result, Bad):
        return {}
    if len(signature.outputs) > 1 and isinstance(result.output, dict):
        return result.output
    return {signature.outputs[0].name if signature.outputs else "output": result.output}


class Model(Protocol):
    """A loaded model."""

    signature: Signature
    """Real rows may still decide whether rows are batched."""
    watcher: Watcher | None
    before_call: Callable[[], None] | None
    """Called before each call of the model. It may raise to end the work."""
    params: dict[str, Any]
    """The parameters of the request or job that is being served."""

    def settle(self, signature: Signature) -> None:
        """Adopt a stored signature."""
        ...

    def check(self, group: Group, *, add_missing: bool = False) -> None:
        """Run the batch-invariance check on these rows, if there is no verdict yet. `add_missing`:
        also on copies with missing values."""
        ...

    def has_unbatched_rows(self, group: Group) -> bool:
        """Whether any of these rows must run alone."""
        ...

    @property
    def summary(self) -> str:
        """The model's inputs and outputs in one line, for users to read."""
        ...

    @property
    def rows_max(self) -> int:
        """How many rows to pass at once, so that their tensors stay within CHUNK_BYTES."""
        ...

    def predict(self, chunk: Chunk, rules: str) -> list[RowOutput | Bad]:
        """One output for each row, in order. `rules`: the job's parsing rules; "" for the first
        release's. Raises BatchRejected if the model seems to reject all rows."""
        ...

    def predict_columns(self, chunk: Chunk, rules: str) -> Results:
        """The same, without a Python value for each row where the model returns arrays."""
        ...

    def predict_whole(self, group: Group) -> Columns:
        """The outputs of one call with all rows. Raises BatchRejected, Resized."""
        ...

    def predict_group(self, group: Group) -> list[RowOutput | Bad]:
        """As `predict`, for the rows of a request. Raises Resized too."""
        ...

    def tensors(self, group: Group) -> list[Array | list[Any]]:
        """Each output, split by row. Raises ModelFailed if the model rejects any row; Resized."""
        ...

    def stream(self, group: Group) -> Generator[bytes, None, None]:
        """The JSON of each chunk for a group of one row, if the signature says that the model
        streams. It raises ModelFailed."""
        ...

    def note(self, read: Callable[[], Chunk]) -> str:
        """A warning about the rows that `read` returns, a request's or a job's first; or ""."""
        ...

    def free_memory(self) -> None:
        """Release the memory that earlier calls kept for reuse."""
        ...


CHUNK_BYTES: Final = 128 * 1024 * 1024
"""The limit of input tensor bytes per call: 200 images of 3x224x224. Larger batches are split."""
CHECK_ROWS: Final = 16
"""The most real rows in one batch-invariance check."""


def sample_indices(count: int) -> range:
    """Evenly spaced rows for a check. Adjacent rows often share the key that a model sorts by."""
    return range(0, count, -(-count // CHECK_ROWS))
