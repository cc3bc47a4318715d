"""Decides how the rows of one job are divided into calls.

A pass of the batch-invariance check is provisional for code. So each job is checked again, on rows
from across its own input. What they show about code applies only to that job, unless it is a pass.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, TypeAlias

from msgspec.structs import replace

from idunno.formats.comparison import columns_differ
from idunno.inputs.common.rows import CHECK_ROWS, Chunk, sample_indices
from idunno.inputs.tensors.feeds import Group, feeds
from idunno.models.batching import BatchPolicy, Mode, Reason
from idunno.models.plans import Plan, Verdict
from idunno.runner.batching import merging
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.interface.model import BatchRejected, CallContext, Resized, Unit
from idunno.runner.interface.outputs import Columns, json_rows

ONE_CALL_CELLS_MAX: Final = 50_000_000
"""The limit of a table that the model gets in one call: 400 MB as numbers, in about four copies."""
ONE_CALL_BYTES_MAX: Final = 2 * 1024**3
"""The limit of its file."""
SPLIT_ROWS: Final = (64, 512, 4096)
"""The sizes of a table's head that are run whole and in halves, while that takes SPLIT_S in all."""
SPLIT_S: Final = 1.0
PART_S: Final = 0.2
UNCHECKED_S: Final = 60.0
"""A table for which the checks decide nothing is one call, if that is expected to take less."""

Read: TypeAlias = Callable[[Sequence[range]], list[Chunk]]


def checked_rows(model: BatchedModel, count: int) -> list[range]:
    """All that `check_job` may read of `count` rows."""
    if not _needs_check(model.policy, count):
        return []
    return [*_sample_rows(model, model.policy, count), range(min(count, SPLIT_ROWS[-1]))]


def is_provisional(policy: BatchPolicy) -> bool:
    return policy.is_batched and not policy.merged and not policy.size


def _needs_check(policy: BatchPolicy, count: int) -> bool:
    return (count > 1 or policy.whole) and (not policy.is_decided or is_provisional(policy))


def _sample_rows(model: BatchedModel, policy: BatchPolicy, count: int) -> list[range]:
    return [range(i, i + 1) for i in sample_indices(count)[: model.chunk_rows(policy)]]


def check_job(
    model: BatchedModel,
    context: CallContext,
    count: int,
    read: Read,
    *,
    is_part: bool = False,
    is_hurried: bool = False,
) -> BatchPolicy:
    """The policy for a job of `count` rows. `is_part`: they are one of many splits, each of which
    gets a shorter check, and which cannot be made one call just in case. `is_hurried`: all workers
    wait, so a slow model that passes on a few rows is not run on more."""
    stored, context = context.policy, replace(context, unit=Unit.ONE_CALL)
    if not _needs_check(stored, count):
        return stored
    sample = _group(read(_sample_rows(model, stored, count)), context)
    found, began_s = replace(stored, mode=Mode.UNDECIDED), time.perf_counter()
    if sample is not None:
        found = model.check(sample, context.with_policy(found), add_missing=not stored.is_decided)
    is_quick = time.perf_counter() - began_s < (PART_S if is_hurried and found.is_batched else SPLIT_S)
    if is_quick and found.whole and found.mode is not Mode.ALONE and found.reason is not Reason.PASSED_WITH_RANDOM:
        found = _check_halves(model, context.with_policy(found), count, read, is_part)
    elif is_quick and stored.whole and not found.whole:  # it seems to sort, as an aggregate by distinct keys does
        head = _group(read([range(min(count, SPLIT_ROWS[-1]))]), context)
        if head is not None and _resizes(model, head, context):
            found = stored.interacting("the number of outputs")
    if is_provisional(stored) and found.mode is not Mode.ALONE:
        return replace(stored, mode=found.mode) if found.mode is Mode.MISSING_ALONE else stored
    return found


def _group(chunks: list[Chunk], context: CallContext) -> Group | None:
    """The first rows that can be batched."""
    groups = [(group, group.indices) for chunk in chunks for group in feeds(chunk, context.signature)[0]]
    return next((group for group, _ in merging.merge([groups], context.policy)), None)


def _check_halves(model: BatchedModel, context: CallContext, count: int, read: Read, is_part: bool) -> BatchPolicy:
    """A few rows seldom share the key by which code groups them, or have a rare label."""
    policy, row_s, began_s = context.policy, math.inf, time.perf_counter()
    for size in dict.fromkeys(min(size, count) for size in SPLIT_ROWS):
        head = _group(read([range(size)]), context)
        if head is None or head.count < 2:
            break
        try:
            called_s, whole = time.perf_counter(), model.run(head, context).columns
            row_s = (time.perf_counter() - called_s) / head.count
            halves = [model.run(head.take(range(first, head.count, 2)), context).columns for first in (0, 1)]
        except Resized:
            return policy.interacting("the number of outputs")
        except BatchRejected:  # the tasks find the rows that cause it
            return policy
        if not policy.is_decided:
            policy = model.check(_with_distinct_outputs(head, whole), context.with_policy(policy))
        if policy.mode is Mode.ALONE:
            return policy
        for first, half in enumerate(halves):
            if columns_differ({name: column[first::2] for name, column in whole.items()}, half):
                return policy.interacting("the output")
        if 8 * (time.perf_counter() - began_s) > (PART_S if is_part else SPLIT_S):
            break
    if not is_part and not policy.is_decided and count * row_s < UNCHECKED_S and count <= 1_000_000:
        return policy.interacting("as far as is known, the output")
    return policy


def _resizes(model: BatchedModel, rows: Group, context: CallContext) -> bool:
    try:
        with suppress(BatchRejected):  # the tasks report it
            model.run(rows, context)
    except Resized:
        return True
    return False


def _with_distinct_outputs(rows: Group, outputs: Columns) -> Group:
    """Some of the rows: the first with each output."""
    firsts = {repr(output): i for i, output in reversed(list(enumerate(json_rows(outputs))))}
    return rows.take(sorted({0, 1, *firsts.values()})[:CHECK_ROWS])


def one_call_rows(count: int, width: int, file_bytes: int) -> int:
    """The most rows of such an input that the model may get in one call."""
    return max(1, min(ONE_CALL_CELLS_MAX // width, count * ONE_CALL_BYTES_MAX // max(1, file_bytes)))


def applies_to_version(stored: BatchPolicy, found: BatchPolicy) -> bool:
    """Whether a job's verdict is stored for all later requests and jobs."""
    return not stored.is_decided and found.is_decided and bool(stored.merged or found.is_batched)


def with_verdict(plan: Plan, found: BatchPolicy) -> Plan:
    """A DataFrame whose missing values affect other rows is one call too, if it has any."""
    may_lack_values = any(column.nullable for column in plan.schema or ())
    one_call = found.whole and (found.rows_interact or (found.mode is Mode.MISSING_ALONE and may_lack_values))
    return replace(plan, verdict=Verdict.of(found), one_call=one_call)
