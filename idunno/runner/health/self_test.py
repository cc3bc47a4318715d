"""Calls a loaded model with rows that are no user's, for the check of a node that has started."""

from __future__ import annotations

from pathlib import Path

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.models.signature import takes_raw
from idunno.runner.batching import synthetic
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.batching.one_call import call_raw
from idunno.runner.signatures.example import example_of, with_example
from idunno.runner.signatures.inferred import empty_row


def self_test(model: BatchedModel, folder: Path, *, has_effects: bool) -> bool:
    """Whether there was something to call. Raises ModelFailed if it fails what it has passed."""
    signature = model.signature
    if (example := example_of(folder)) is not None:
        with_example(model, example)
        return True
    may_answer = not (takes_raw(signature) or signature.stepwise or signature.batching.is_untried)
    if has_effects or not (signature.answers_synthetic or may_answer):
        return False
    failure = ""
    for rows in [empty_row(signature)] if takes_raw(signature) else synthetic.first_rows(signature):
        try:
            call_raw(model.inner, rows, model.context())
        except (InvalidArgument, ModelFailed) as error:
            failure = failure or str(error)
        else:
            return True
    if signature.answers_synthetic:
        raise ModelFailed(f"it fails a synthetic row that it answered at its deploy: {failure}")
    return False
