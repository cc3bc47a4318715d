# Decides how the rows of one job are divided into calls (docs/concepts/batching.md).
#
# Rule 1: a pass of the batch-invariance check is provisional for code. So each job is checked
#         again, on rows from across its own input.
# Rule 2: what a job's rows show about code applies only to that job, unless it is a pass.
from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import asdict, replace

from idunno.inputs.common.rows import Chunk
from idunno.inputs.tensors.feeds import feeds
from idunno.models.plans import Plan, Verdict
from idunno.models.signature import Signature, rows_interact
from idunno.runner.batching import merging
from idunno.runner.interface.model import Model, sample_indices

ONE_CALL_CELLS_MAX: Final = 50_000_000
"""The limit of a table that the model gets in one call: 400 MB as numbers, in about four copies."""


def check_job(model: Model, count: int, read: Callable[[Sequence[int]], list[Chunk]]) -> Signature:
    """The signature with the verdict on a job of `count` rows. The model's own stays as it is."""
    stored = model.signature
    is_provisional = stored.batched and not stored.merged and not stored.batch
    if count < 2 or not (stored.batched is None or is_provisional):
        return stored
    chunks = read(sample_indices(count)[: model.rows_max])
    sample = [(group, group.indices) for chunk in chunks for group in feeds(chunk, stored)[0]]
    model.signature = replace(stored, batched=None, missing_apart=False) if is_provisional else stored
    try:
        for group, _ in merging.merge([sample], stored)[:1]:
            model.check(group, add_missing=stored.batched is None)
        found = model.signature
    finally:
        model.signature = stored
    if is_provisional and found.batched is not False:
        return replace(stored, missing_apart=stored.missing_apart or found.missing_apart)
    return found


def applies_to_version(stored: Signature, found: Signature) -> bool:
    """Whether a job's verdict is stored for all later requests and jobs."""
    return stored.batched is None and found.batched is not None and bool(stored.merged or found.batched)


def with_verdict(plan: Plan, found: Signature) -> Plan:
    """A DataFrame whose missing values affect other rows is one call too, if it has any."""
    may_lack_values = plan.schema is None or any(column.nullable for column in plan.schema)
    one_call = found.whole and (rows_interact(found) or (found.missing_apart and may_lack_values))
    verdict = Verdict(found.batched, found.whole, found.missing_apart, found.why)
    return replace(plan, verdict=verdict, one_call=one_call)


def signature_of_job(stored: Signature, verdict: Verdict | None) -> Signature:
    if verdict is None or verdict.batched is None:
        return stored
    return replace(stored, **asdict(verdict))
