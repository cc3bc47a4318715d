"""What is left of a response for somebody who does not own its subject: names and states."""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from idunno.coordinator.api import Attention, StatusResponse
from idunno.coordinator.state_machine import reading
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.team_commands import USER
from idunno.features.config.api import StoredConfig
from idunno.features.streams.api import StreamInfo, StreamList
from idunno.features.training.api import TrainingResponse, Trainings
from idunno.models.signature import Signature
from idunno.scheduler.api.applications import Applications
from idunno.scheduler.api.calls import JobInfo, Jobs, ModelInfo, Models, Outputs, Versions
from idunno.wire.calls import Actor, Role

SETTINGS_OF_CALLERS: Final = frozenset({"request_timeout", "hosts", "public"})
"""They say where to call a model, and how long to wait."""


class Viewer(NamedTuple):
    actor: Actor
    machine: MachineState

    def sees(self, model: str) -> bool:
        return reading.sees(self.machine, self.actor, model)

    def shares(self, user: str) -> bool:
        """Whether it is that user, or a co-owner of all that the user owns."""
        return self.machine.shares.allows(self.actor, USER, user, user)

    def reason(self, model: str, reason: str) -> str:
        """Why a model or application waits, unless that may quote an error of another's code."""
        is_private = reason and reading.has_private_errors(self.machine, self.actor, model)
        return reading.HIDDEN.format(model) if is_private else reason


def model(viewer: Viewer, info: ModelInfo) -> ModelInfo:
    if viewer.sees(info.model):
        return info
    return replace(
        info,
        reason=viewer.reason(info.model, info.reason),
        workers=[replace(worker, error="") for worker in info.workers],
        replicas=[replace(replica, error="") for replica in info.replicas],
        failures=[],
        replay=None,
        unanswered="",
        source="",
    )


def models(viewer: Viewer, page: Models) -> Models:
    return replace(page, models=[model(viewer, info) for info in page.models])


def versions(kept: Versions) -> Versions:
    return replace(kept, deployments=[replace(one, source="", secrets=[], network=[]) for one in kept.deployments])


def config(stored: StoredConfig) -> StoredConfig:
    fields = {key: value for key, value in stored.fields.items() if key in SETTINGS_OF_CALLERS}
    return StoredConfig(stored.owner, fields, is_stopped=stored.is_stopped)


def signature(whole: Signature) -> Signature:
    """How to call the model, without what its owner's rows and sources have given to it."""
    return replace(whole, example="", samples={}, warnings=(), differences=(), findings=(), path_words=(), variables=())


def applications(viewer: Viewer, page: Applications) -> Applications:
    shown = [replace(one, reason=viewer.reason(one.name, one.reason)) for one in page.applications]
    return replace(page, applications=shown)


def job(viewer: Viewer, info: JobInfo) -> JobInfo:
    if viewer.shares(info.client):
        is_private = info.reason and reading.waits_on_private_error(viewer.machine, viewer.actor, info.job)
        return replace(info, reason=reading.HIDDEN.format(info.model)) if is_private else info
    return replace(info, reason="", note="", dataset=info.dataset and replace(info.dataset, input="", output=""))


def jobs(viewer: Viewer, page: Jobs) -> Jobs:
    return replace(page, jobs=[job(viewer, info) for info in page.jobs])


def outputs(viewer: Viewer, found: Outputs) -> Outputs:
    return replace(found, job=job(viewer, found.job))


def training(viewer: Viewer, found: TrainingResponse) -> TrainingResponse:
    """The handler gives users only what they own or co-own."""
    return found if viewer.actor.role is Role.USER else TrainingResponse(replace(found.info, reason=""))


def trainings(viewer: Viewer, listed: Trainings) -> Trainings:
    return Trainings([training(viewer, TrainingResponse(info)).info for info in listed.trainings])


def attention(viewer: Viewer, entry: Attention) -> Attention:
    """Titles and commands hold only names. Entries about runs are made for their viewer."""
    is_private = entry.stream or (entry.model and entry.kind != "dataset" and not viewer.sees(entry.model))
    return replace(entry, why="") if is_private else entry


def status(viewer: Viewer, whole: StatusResponse) -> StatusResponse:
    return replace(
        whole,
        attention=[attention(viewer, entry) for entry in whole.attention],
        jobs_wait={name: viewer.reason(name, why) for name, why in whole.jobs_wait.items()},
        streams=list(map(_stream, whole.streams)),
    )


def streams(viewer: Viewer, listed: StreamList) -> StreamList:
    return replace(listed, streams=list(map(_stream, listed.streams)))


def _stream(info: StreamInfo) -> StreamInfo:
    """Streams belong to admins."""
    return replace(info, source="", target="", dead_letters="", group="", reason="")
