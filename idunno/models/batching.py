"""How a model's rows are divided into calls, and why.

Signatures and plans store a reason as a sentence, which nodes of other releases match. Those
sentences are the values of `Reason`, and never change. Users see the ones in `_SHOWN`.
"""

from __future__ import annotations

import enum
import json
from functools import lru_cache
from typing import Final

import msgspec


class Mode(enum.Enum):
    """How one caller's rows run."""

    UNDECIDED = enum.auto()
    """One at a time, until the batch-invariance check has a verdict."""
    TOGETHER = enum.auto()
    MISSING_ALONE = enum.auto()
    """Together, except that each row with a missing value runs alone."""
    ALONE = enum.auto()


class Reason(enum.Enum):
    """`{}` stands for the detail. The first one that matches a stored sentence is its reason."""

    LOAD_CRASHED = "made-up queries cannot be run: the first process that loaded the model died"
    REJECTED = "made-up queries cannot be run: the model rejected a batch of {}"  # its size, ": " and why
    UNTRIED = "made-up queries cannot be run: {}"
    INCONCLUSIVE = "the check was inconclusive: {}"
    PASSED = "rows have the same outputs alone and together"
    PASSED_WITH_RANDOM = "rows have the same outputs alone and together, apart from random fields"
    SORTS = "the place of the output of a query changes with the other queries of a run"
    REORDERS = "it returns its outputs in another order than their rows"
    # Earlier releases read the next two as INTERACT, and so make one call too.
    UNDECLARED = "as far as is known, the output of a query changes with the other queries of a run"
    UNCHECKED = (
        "code with a network or volume is not checked, so perhaps the output of a query changes with the other "
        "queries of a run"
    )
    INTERACT = "{} of a query changes with the other queries of a run"
    ALL_RANDOM = "its outputs are random, so they cannot be checked"
    FAILS_TOGETHER = "the model fails on a batch of rows that it takes alone"
    OTHER = "{}"
    """An explanation on which nothing depends, such as a library's."""


_SHOWN: Final = {
    Reason.LOAD_CRASHED: "synthetic rows cannot be run: the first process that loaded the model died",
    Reason.REJECTED: "synthetic rows cannot be run: the model rejected a batch of {}",
    Reason.UNTRIED: "synthetic rows cannot be run: {}",
    Reason.SORTS: "the place of the output of a row changes with the other rows of a batch",
    Reason.INTERACT: "{} of a row changes with the other rows of a batch",
}
_INTERACTING: Final = (Reason.INTERACT, Reason.SORTS)


def how_to_declare(batch: bool | str) -> str:
    """A signature does not record in which form its model was deployed, so this names each."""
    value = json.dumps(batch)
    return (
        f"add the line `batch = {value}` to model.toml (score.toml for score.py; "
        f'options={{"batch": {value if isinstance(batch, str) else batch}}} for a fitted object)'
    )


IF_INDEPENDENT: Final = f"if its rows are independent, {how_to_declare(batch=True)}"


class BatchPolicy(msgspec.Struct, frozen=True, gc=False):
    mode: Mode = Mode.UNDECIDED
    reason: Reason = Reason.OTHER
    detail: str = ""
    merged: bool | None = None
    """Whether different requests may share a call. None: stored by a release without it."""
    whole: bool = False
    """Each request and each job is one call. The mode is then ALONE."""
    size: int = 0
    """A call takes exactly this many rows; 0: any number."""
    is_specified: bool = False
    """model.toml has set it, so no check changes it."""
    axes: tuple[int | None, ...] = ()
    """The batch axis of each output. The check measures those that the model does not declare."""

    def decide(self, mode: Mode, reason: Reason, detail: str = "") -> BatchPolicy:
        merged = self.merged if mode is not Mode.ALONE else False
        return msgspec.structs.replace(self, mode=mode, reason=reason, detail=detail, merged=merged)

    def interacting(self, what: str) -> BatchPolicy:
        return self.decide(Mode.ALONE, Reason.INTERACT, what)

    def in_one_call(self) -> BatchPolicy:
        return msgspec.structs.replace(self, mode=Mode.ALONE, merged=False, whole=True)

    @property
    def is_decided(self) -> bool:
        return self.mode is not Mode.UNDECIDED

    @property
    def is_batched(self) -> bool:
        return self.mode in (Mode.TOGETHER, Mode.MISSING_ALONE)

    @property
    def is_untried(self) -> bool:
        """Whether the model failed all synthetic rows at load. Real rows may succeed."""
        return self.reason in (Reason.REJECTED, Reason.UNTRIED, Reason.LOAD_CRASHED)

    @property
    def rejection(self) -> str:
        """The model's reason if it has rejected the synthetic rows, or ""."""
        return self.detail.partition(": ")[2] if self.reason is Reason.REJECTED else ""

    @property
    def rows_interact(self) -> bool:
        """Whether the check has found, or model.toml says, that rows belong together."""
        return (self.whole and self.is_specified) or (self.mode is Mode.ALONE and self.reason in _INTERACTING)

    @property
    def explanation(self) -> str:
        """The reason, for users."""
        if self.whole and not (self.rows_interact or self.is_untried):
            return "its code uses a DataFrame, whose rows may affect each other"
        return _SHOWN.get(self.reason, self.reason.value).format(self.detail)

    @property
    def note(self) -> str:
        """A warning for a caller whose rows the check prevents from being batched, or ""."""
        reasons = (*_INTERACTING, Reason.REORDERS, Reason.ALL_RANDOM, Reason.FAILS_TOGETHER)
        if self.mode is Mode.ALONE and not self.whole and self.reason in reasons:
            return f"each row is run by itself: {self.explanation}"
        if self.mode is Mode.MISSING_ALONE:
            return "each row with a missing value is run by itself: in a batch, such rows change outputs"
        return ""


def to_stored(policy: BatchPolicy) -> tuple[bool | None, bool, str]:
    """`batched`, `missing_apart` and `why` of a signature or a plan."""
    batched = policy.is_batched if policy.is_decided else None
    return batched, policy.mode is Mode.MISSING_ALONE, policy.reason.value.format(policy.detail)


@lru_cache(maxsize=256)
def from_stored(batched: bool | None, missing_apart: bool, why: str) -> tuple[Mode, Reason, str]:
    """The inverse of `to_stored`."""
    modes = {None: Mode.UNDECIDED, False: Mode.ALONE, True: Mode.MISSING_ALONE if missing_apart else Mode.TOGETHER}
    for reason in Reason:
        prefix, has_detail, suffix = reason.value.partition("{}")
        detail = why[len(prefix) : len(why) - len(suffix)] if has_detail else ""
        if reason.value.format(detail) == why:
            break
    return modes[batched], reason, detail
