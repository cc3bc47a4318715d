"""An application as a job runs it (decision 65). The ledger stores these types, so the rules of
its records apply."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.wire.calls import Method, Role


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


class GetPipeline(msgspec.Struct, frozen=True):
    name: str


class FoundPipeline(msgspec.Struct, frozen=True):
    pipeline: Pipeline | None  # None: a job takes the name for that of a model


GET_PIPELINE: Final = Method("job.pipeline", GetPipeline, FoundPipeline, Role.READER)
