"""How the first release read the rows of a job. Its jobs name no rules, and run so to their end."""

from __future__ import annotations

from msgspec.structs import replace

from idunno.inputs.common.rows import Bad, Chunk
from idunno.inputs.legacy import feeds as first_release
from idunno.inputs.tensors.feeds import Group, feeds
from idunno.models.batching import Mode
from idunno.models.signature import Signature, declares_tensors
from idunno.runner.interface.model import CallContext


def groups_of(chunk: Chunk, signature: Signature, rules: str) -> tuple[list[Group], dict[int, Bad]]:
    is_first_release = not rules and declares_tensors(signature.kind) and first_release.fits(signature)
    return (first_release.feeds if is_first_release else feeds)(chunk, signature)


def as_fixed_batch(context: CallContext, rows: int) -> CallContext | None:
    """The first release took a model whose inputs and outputs all begin with the length `rows` for
    one with that batch size. None if it did not."""
    signature = context.signature
    specs = (*signature.inputs, *signature.outputs)
    if rows < 2 or not declares_tensors(signature.kind):
        return None
    if any(spec.batch_axis is not None or spec.shape[:1] != (rows,) for spec in specs):
        return None
    policy = replace(context.policy, mode=Mode.TOGETHER, size=rows, axes=(0,) * len(signature.outputs))
    inputs = tuple(replace(spec, batch_axis=0) for spec in signature.inputs)
    return replace(context, signature=replace(signature, inputs=inputs).with_batching(policy), policy=policy)
