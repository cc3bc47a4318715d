"""Runs a chunk of an input, as a reader gives it."""

from __future__ import annotations

from msgspec.structs import replace

from idunno.base.text import one_line
from idunno.inputs.common.rows import Bad, Chunk
from idunno.inputs.stored_jobs import feeds as stored
from idunno.inputs.tensors.feeds import SKIPPED, feeds
from idunno.models.batching import Mode
from idunno.runner.batching.joining import Part, join
from idunno.runner.interface.model import CallContext, Model, Results


def run_chunk(model: Model, chunk: Chunk, rules: str, context: CallContext) -> Results:
    """`rules`: the job's parsing rules; "" for the first release's. Raises what `Model.run`
    does."""
    signature = context.signature
    groups, bad = (stored.feeds if not rules and stored.fits(signature) else feeds)(chunk, signature)
    if not groups and not chunk.skipped and (fixed := stored.as_fixed_batch(signature, len(bad))) is not None:
        results = run_chunk(model, chunk, rules, replace(context, signature=fixed, policy=fixed.batching))
        return replace(results, policy=context.policy)
    errors = {position: error if error is SKIPPED else Bad(one_line(error.error)) for position, error in bad.items()}
    # Arrays keep their type in a saved table. So they stay arrays only if a chunk of any size is
    # one call.
    is_one_call = context.policy.mode is Mode.TOGETHER and not context.policy.size and len(groups) == 1
    parts: list[Part] = []
    for rows in groups:
        results = model.run(rows, context)
        if is_one_call and not results.errors:
            return Results(results.columns, errors, context.policy)
        parts.append((rows.indices, results))
        context = context.with_policy(results.policy)
    joined = join(parts, context.policy, errors)
    return replace(joined, columns={name: list(column) for name, column in joined.columns.items()})
