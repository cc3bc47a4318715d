# The runtimes that run each kind of model, in the child process.
#
# Rule 1: a runtime is imported only in the child. The agent knows only its name.
# Rule 2: a row that cannot be used, or that the model rejects, gets an error of its own.
from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, Protocol, TypeAlias

import msgspec

from idunno.base.errors import ModelFailed
from idunno.inputs.common.rows import Array, Bad, Chunk
from idunno.inputs.tensors.feeds import Group
from idunno.models.signature import Signature


class RowOutput(msgspec.Struct, frozen=True, gc=False):
    """A model's answer to one query: a JSON value (numbers, text, lists, dicts)."""

    output: object


class BatchRejected(ModelFailed):
    """The model rejected a batch of `count` queries, for `reason`."""

    def __init__(self, count: int, reason: str) -> None:
        super().__init__(f"the model rejected a batch of {count}: {reason}")
        self.reason = reason


@dataclass(frozen=True, slots=True)
class Rejected(Bad):
    """A query that the model rejects alone."""

    reason: str = ""
    lacks_memory: bool = False


Watcher: TypeAlias = Callable[[Signature, Group, Callable[[int], Mapping[str, Any]]], None]
"""Hears of each group that a model has answered. The function gives a row's outputs by their
names."""


def named_outputs(signature: Signature, answer: RowOutput | Bad) -> Mapping[str, Any]:
    if isinstance(answer, Bad):
        return {}
    if len(signature.outputs) > 1 and isinstance(answer.output, dict):
        return answer.output
    return {signature.outputs[0].name if signature.outputs else "output": answer.output}


class Model(Protocol):
    """A loaded model."""

    signature: Signature
    """What the model takes and gives. Real queries may settle whether they run together."""
    watcher: Watcher | None
    before_call: Callable[[], None] | None
    """Called before each call of the model. It may raise to end the work."""

    def settle(self, signature: Signature) -> None:
        """Go on with a stored contract."""
        ...

    def check(self, group: Group, *, add_missing: bool = False) -> None:
        """Let these rows decide whether queries run together, if that is still open.
        `add_missing`: and copies of them with missing values."""
        ...

    def keeps_apart(self, group: Group) -> bool:
        """Whether any of these rows must run alone."""
        ...

    @property
    def summary(self) -> str:
        """The model's inputs and outputs in one line, for users to read."""
        ...

    @property
    def rows_max(self) -> int:
        """How many queries to hand over at once, so that their tensors stay within CHUNK_BYTES."""
        ...

    def predict(self, chunk: Chunk, rules: str) -> list[RowOutput | Bad]:
        """One answer for each query, in order. `rules`: those of the job; "" are the first
        release's. Raises BatchRejected when the model seems to reject all queries."""
        ...

    def answer(self, group: Group) -> list[RowOutput | Bad]:
        """The same for queries whose inputs are made already."""
        ...

    def tensors(self, group: Group) -> list[Array | list[Any]]:
        """For each output its part for each query. Raises ModelFailed when the model rejects
        any."""
        ...

    def note(self, read: Callable[[], Chunk]) -> str:
        """What the user must hear of the queries of a request, or the first of a job, which
        `read` reads; "": nothing."""
        ...

    def free_memory(self) -> None:
        """Give back what earlier runs left allocated for later ones."""
        ...


CHUNK_BYTES: Final = 128 * 1024 * 1024
"""Of input tensors in one run of the model: 200 images of 3x224x224; larger batches are run in
parts."""
DECIDING: Final = 16
"""The most real rows in one batch-invariance check."""


def spread(count: int) -> range:
    """The rows for a check, from across so many. Neighbours often share the key that a model sorts
    by."""
    return range(0, count, -(-count // DECIDING))
