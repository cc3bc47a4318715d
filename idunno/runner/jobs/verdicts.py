# Decides how the rows of one job are divided into calls (docs/concepts/batching.md).
#
# Rule 1: a pass of the batch-invariance check is provisional for code. So each job is checked
#         again, on rows from across its own input.
# Rule 2: what a job's rows show about code applies only to that job, unless it is a pass.
from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, TypeAlias

from msgspec.structs import asdict, replace

from idunno.inputs.common.rows import Chunk
from idunno.inputs.tensors.feeds import Group, feeds
from idunno.models.plans import Plan, Verdict
from idunno.models.signature import Signature, rows_interact
from idunno.runner.batching import invariance, merging
from idunno.runner.batching.comparison import columns_differ
from idunno.runner.interface.model import CHECK_ROWS, BatchRejected, Model, Resized, sample_indices
from idunno.runner.interface.outputs import Columns, json_rows

ONE_CALL_CELLS_MAX: Final = 50_000_000
"""The limit of a table that the model gets in one call: 400 MB as numbers, in about four copies."""
ONE_CALL_BYTES_MAX: Final = 2 * 1024**3
"""The limit of its file."""
SPLIT_ROWS: Final = (64, 512, 4096)
"""The sizes of a table's head that are run whole and in halves, while that takes SPLIT_S in all."""
SPLIT_S: Final = 1.0
UNCHECKED_S: Final = 60.0
"""A table for which the checks decide nothing is one call, if that is expected to take less."""

Read: TypeAlias = Callable[[Sequence[range]], list[Chunk]]


def check_job(model: Model, count: int, read: Read) -> Signature:
    """The signature with the verdict on a job of `count` rows. The model's own stays as it is."""
    stored, watcher = model.signature, model.watcher
    is_provisional = stored.batched and not stored.merged and not stored.batch
    if (count < 2 and not stored.whole) or not (stored.batched is None or is_provisional):
        return stored
    sample = _group(read([range(i, i + 1) for i in sample_indices(count)[: model.rows_max]]), stored)
    model.signature = replace(stored, batched=None, missing_apart=False) if is_provisional else stored
    model.watcher = None
    try:
        began_s = time.perf_counter()
        if sample is not None:
            model.check(sample, add_missing=stored.batched is None)
        found = model.signature
        is_quick, is_stable = time.perf_counter() - began_s < SPLIT_S, not found.why.endswith(invariance.RANDOM_SUFFIX)
        if found.whole and found.batched is not False and is_quick and is_stable:
            found = _check_halves(model, count, read)
        elif stored.whole and not found.whole and is_quick:  # it seems to sort, as an aggregate by distinct keys does
            model.signature = stored
            found = _if_resized(model, _group(read([range(min(count, SPLIT_ROWS[-1]))]), stored)) or found
    finally:
        model.signature, model.watcher = stored, watcher
    if is_provisional and found.batched is not False:
        return replace(stored, missing_apart=stored.missing_apart or found.missing_apart)
    return found


def _group(chunks: list[Chunk], signature: Signature) -> Group | None:
    """The first rows that can be batched."""
    groups = [(group, group.indices) for chunk in chunks for group in feeds(chunk, signature)[0]]
    return next((group for group, _ in merging.merge([groups], signature)), None)


def _check_halves(model: Model, count: int, read: Read) -> Signature:
    """A few rows seldom share the key by which code groups them, or have a rare label."""
    row_s, began_s = math.inf, time.perf_counter()
    for size in dict.fromkeys(min(size, count) for size in SPLIT_ROWS):
        head = _group(read([range(size)]), model.signature)
        if head is None or len(head.indices) < 2:
            break
        try:
            called_s, whole = time.perf_counter(), model.predict_whole(head)
            row_s = (time.perf_counter() - called_s) / len(head.indices)
            halves = [model.predict_whole(_every_other(head, first)) for first in (0, 1)]
        except Resized:
            return invariance.interacting(model.signature, "the number of outputs")
        except BatchRejected:  # the tasks find the rows that cause it
            return model.signature
        if model.signature.batched is None:
            model.check(_with_distinct_outputs(head, whole))
        if model.signature.batched is False:
            return model.signature
        for first, half in enumerate(halves):
            if columns_differ({name: column[first::2] for name, column in whole.items()}, half):
                return invariance.interacting(model.signature, "the output")
        if 8 * (time.perf_counter() - began_s) > SPLIT_S:
            break
    if model.signature.batched is None and count * row_s < UNCHECKED_S and count <= 1_000_000:
        return invariance.interacting(model.signature, "as far as is known, the output")
    return model.signature


def _if_resized(model: Model, head: Group | None) -> Signature | None:
    try:
        with suppress(BatchRejected):  # the tasks report it
            if head is not None:
                model.predict_whole(head)
    except Resized:
        return invariance.interacting(model.signature, "the number of outputs")
    return None


def _every_other(group: Group, first: int) -> Group:
    indices = range(first, len(group.indices), 2)
    return Group(indices, invariance.take(group.rows, indices), group.shared)


def _with_distinct_outputs(group: Group, outputs: Columns) -> Group:
    """Some of the rows: the first with each output."""
    firsts = {repr(output): i for i, output in reversed(list(enumerate(json_rows(outputs))))}
    indices = sorted({0, 1, *firsts.values()})[:CHECK_ROWS]
    return Group(indices, invariance.take(group.rows, indices), group.shared)


def one_call_rows(count: int, width: int, file_bytes: int) -> int:
    """The most rows of such an input that the model may get in one call."""
    return max(1, min(ONE_CALL_CELLS_MAX // width, count * ONE_CALL_BYTES_MAX // max(1, file_bytes)))


def applies_to_version(stored: Signature, found: Signature) -> bool:
    """Whether a job's verdict is stored for all later requests and jobs."""
    return stored.batched is None and found.batched is not None and bool(stored.merged or found.batched)


def with_verdict(plan: Plan, found: Signature) -> Plan:
    """A DataFrame whose missing values affect other rows is one call too, if it has any."""
    may_lack_values = any(column.nullable for column in plan.schema or ())
    one_call = found.whole and (rows_interact(found) or (found.missing_apart and may_lack_values))
    verdict = Verdict(found.batched, found.whole, found.missing_apart, found.why)
    return replace(plan, verdict=verdict, one_call=one_call)


def signature_of_job(stored: Signature, verdict: Verdict | None) -> Signature:
    if verdict is None or verdict.batched is None:
        return stored
    return replace(stored, **asdict(verdict))
