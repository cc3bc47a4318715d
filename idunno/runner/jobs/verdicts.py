"""Decides how the rows of one job are divided into calls.

Code that takes a DataFrame gets one call. Other code is checked again for each job, on rows from
across its input. What they show applies only to that job, unless it is a pass.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeAlias

from msgspec.structs import replace

from idunno.inputs.common.rows import Chunk, sample_indices
from idunno.inputs.tensors.feeds import Group, feeds
from idunno.models.batching import BatchPolicy, Mode
from idunno.models.plans import Plan, Verdict
from idunno.runner.batching import merging
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.interface.model import CallContext

Read: TypeAlias = Callable[[Sequence[range]], list[Chunk]]


def checked_rows(model: BatchedModel, count: int) -> list[range]:
    """All that `check_job` may read of `count` rows."""
    policy = model.policy
    is_provisional = policy.is_batched and not policy.merged and not policy.size
    if count < 2 or (policy.is_decided and not is_provisional):
        return []
    return [range(i, i + 1) for i in sample_indices(count)[: model.chunk_rows(policy)]]


def check_job(model: BatchedModel, context: CallContext, count: int, read: Read) -> BatchPolicy:
    """The policy for a job of `count` rows."""
    stored, spans = model.policy, checked_rows(model, count)
    if not spans or (sample := _group(read(spans), context)) is None:
        return stored
    undecided = context.with_policy(replace(stored, mode=Mode.UNDECIDED))
    found = model.check(sample, undecided, add_missing=not stored.is_decided)
    if stored.is_decided and found.mode is not Mode.ALONE:
        return replace(stored, mode=found.mode) if found.mode is Mode.MISSING_ALONE else stored
    return found


def _group(chunks: list[Chunk], context: CallContext) -> Group | None:
    """The first rows that can be batched."""
    groups = [(group, group.indices) for chunk in chunks for group in feeds(chunk, context.signature)[0]]
    return next((group for group, _ in merging.merge([groups], context.policy)), None)


def applies_to_version(stored: BatchPolicy, found: BatchPolicy) -> bool:
    """Whether a job's verdict is stored for all later requests and jobs."""
    return not stored.is_decided and found.is_decided and bool(stored.merged or found.is_batched)


def with_verdict(plan: Plan, found: BatchPolicy) -> Plan:
    return replace(plan, verdict=Verdict.of(found), one_call=found.whole)
