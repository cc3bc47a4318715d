"""An application as a job runs it (decision 65). The ledger stores these types, so the rules of
its records apply."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.models import parameters
from idunno.models.results import column_labels
from idunno.models.signature import Signature


class Step(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """One model of a stage."""

    stage: int  # from 1
    model: str
    version: int
    is_pinned: bool = False  # the application names the version
    weight: str = "1"
    when: str = ""

    @property
    def key(self) -> tuple[str, int]:
        return self.model, self.version

    @property
    def name(self) -> str:
        return f"{self.model}@{self.version}" if self.is_pinned else self.model


class Pipeline(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The stages of an application, without shadows, and with a version for each model."""

    name: str
    stages: tuple[tuple[str, str], ...]  # each one's mode, and the field that it passes on
    steps: tuple[Step, ...]
    is_in_front: bool = False  # a model had its name at submit
    is_typed: bool = False  # else its stages exchange JSON: the job was stored below state machine version 8

    @property
    def is_plain(self) -> bool:
        """Whether it only calls one model."""
        return len(self.steps) == 1 and self.stages == (("split", ""),)

    @property
    def versions(self) -> tuple[tuple[str, int], ...]:
        return tuple(dict.fromkeys(step.key for step in self.steps))

    @property
    def readers(self) -> tuple[Step, ...]:
        """The first steps, which read the job's input. A choice gets what the stage before got."""
        last = next((at for at, (mode, _) in enumerate(self.stages) if at and mode != "choose"), len(self.stages))
        return tuple(step for step in self.steps if step.stage <= last)

    @property
    def labelling(self) -> tuple[Step, ...]:
        """The steps whose labels name the columns of the results, if they all have the same."""
        last = tuple(step for step in self.steps if step.stage == len(self.stages))
        return last[:1] if self.stages[-1][0] == "mean" else last

    def where(self, stage: int, step: Step | None = None) -> str:
        """The beginning of an error."""
        return f"stage {stage}{f' ({step.name})' if step else ''} of application {self.name}"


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
