"""Decisions about an application's job that the client, the worker and its processes share."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from idunno.base.errors import InvalidArgument
from idunno.features.pipelines.api import Pipeline
from idunno.models import parameters
from idunno.models.results import column_labels
from idunno.models.signature import Signature


def params_by_step(
    pipeline: Pipeline, signatures: Sequence[Signature], given: Mapping[str, Any]
) -> list[dict[str, Any]]:
    """Each model gets the parameters that it declares, and the last stage adds contributions.
    `signatures`: one for each step. Raises InvalidArgument."""
    declared = [[parameter.name for parameter in signature.parameters] for signature in signatures]
    for_last = {}
    try:
        if not any(map(parameters.declares_contributions, signatures)):
            if parameters.wants_contributions(given):
                parameters.check_stage_contributions(*pipeline.stages[-1])
                for_last[parameters.CONTRIBUTIONS] = True
            given = parameters.without_contributions(given)
        parameters.check_declared(dict.fromkeys(name for names in declared for name in names), given)
    except InvalidArgument as error:
        raise InvalidArgument(f"application {pipeline.name}: {error}") from None
    found = [
        {name: given[name] for name in names if name in given}
        | (for_last if step.stage == len(pipeline.stages) else {})
        for step, names in zip(pipeline.steps, declared, strict=True)
    ]
    for step, signature, params in zip(pipeline.steps, signatures, found, strict=True):
        try:
            parameters.for_model(signature, params)
        except InvalidArgument as error:
            raise InvalidArgument(f"{pipeline.where(step.stage, step)}: {error}") from None
    return found


def common_labels(signatures: Iterable[Signature | None]) -> tuple[str, ...]:
    """The labels that name columns, if these models agree on them."""
    labels = {() if signature is None else column_labels(signature) for signature in signatures}
    return labels.pop() if len(labels) == 1 else ()
