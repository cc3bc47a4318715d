"""What a deploy is asked to do, and whom it tells about its progress."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace

from idunno.client.connection.base import log
from idunno.client.sources.provenance import Resolved
from idunno.models.findings import Finding
from idunno.models.hosted.config import NO_CONFIG, ModelConfig
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.hosted.replication import WorkerCounts
from idunno.models.kinds import FoundModel
from idunno.models.kinds.repositories import Choices
from idunno.planner.runs.options import ProjectOptions
from idunno.scheduler.api.calls import ModelInfo
from idunno.scheduler.api.canary import CanaryRule


@dataclass(frozen=True, slots=True)
class Rollout:
    """How a new version takes over from the serving one."""

    canary: int = 0
    shadow: bool = False
    rule: CanaryRule | str | None = None
    strict: bool = False
    must_answer: bool = True

    @property
    def is_trial(self) -> bool:
        return bool(self.canary or self.shadow)


@dataclass(frozen=True, slots=True)
class DeployRequest:
    """The arguments of `Cluster.deploy`, by subject. Commands and cluster files make one too."""

    model: str
    path: str | os.PathLike[str] | Resolved | object  # any other object is a fitted model
    # What decides its files.
    api: str = ""
    choices: Choices = field(default_factory=Choices)
    project: ProjectOptions = field(default_factory=ProjectOptions)
    # What its record keeps.
    secrets: Sequence[str] = ()
    ports: Sequence[int] = ()
    needs: StatedNeeds = field(default_factory=StatedNeeds)
    counts: WorkerCounts = field(default_factory=WorkerCounts)
    has_no_minimum: bool = False  # the minimum of 0 in `counts` is given
    batch_size: int | None = None
    weight: float | None = None
    inherited: ModelConfig = NO_CONFIG  # the serving version's `own_settings`
    # How it begins to serve.
    rollout: Rollout = field(default_factory=Rollout)
    keep_owner: bool = False
    may_take: bool = False  # its caller has had a change of the owner confirmed
    yes: bool = False  # all that needs a confirmation has it
    # Tables, as files or in memory.
    example: object = None
    expect: object = None
    reference: object = None
    reference_exclude: Sequence[str] = ()

    is_brief: bool = False  # its report sums up the differences, and a dry run is of the recommended plan

    @property
    def is_declared(self) -> bool:
        """Whether a cluster file asks for it, which states all that the version has."""
        return isinstance(self.path, Resolved) and not self.path.inherits_needs

    @property
    def must_answer(self) -> bool:
        """A shadow without a rule serves nobody until `promote`, which checks it."""
        return self.rollout.must_answer and not (self.yes or (self.rollout.shadow and self.rollout.rule is None))

    def reported(self, found: FoundModel) -> FoundModel:
        """The version, with its findings as the user wants to read them."""
        if not (self.is_brief and found.findings) or found.run_files.launch.container:
            return found
        from idunno.planner.advice.summary import summed_up  # it would slow deploys of model files

        return replace(found, findings=summed_up(found.findings))


@dataclass(frozen=True, slots=True)
class Listener:
    """The callbacks of a deploy. Without `told`, its notices are logged."""

    told: Callable[[str], None] | None = None
    downloaded: Callable[[int, int], None] | None = None
    sent: Callable[[int, int], None] | None = None
    progress: Callable[[ModelInfo], None] | None = None
    building: Callable[[str], None] | None = None  # gets the newest line of an engine, and "" at its end
    completed: Callable[[str], str] = lambda text: text  # completes the commands in a notice
    found: Callable[[Finding], None] = lambda finding: None  # gets what the run shows, for the hint
    pausing: Callable[[], AbstractContextManager[None]] = nullcontext  # the context of a prompt
    said_early: set[str] = field(default_factory=set)  # the notices that later steps leave out

    def inform(self, text: str) -> None:
        if text.strip() not in self.said_early:
            (self.told or log.info)(self.completed(text))

    def warn(self, text: str) -> None:
        if text.strip() not in self.said_early:
            (self.told or log.warning)(self.completed(text))

    def warn_once(self, text: str) -> None:
        """Warn of something ahead of the step that usually does."""
        self.warn(text)
        self.said_early.add(text.strip())

    def report(self, *findings: Finding) -> None:
        """Warn of what the run has shown."""
        for finding in findings:
            self.found(finding)
            self.warn(f"warning: {finding}")
