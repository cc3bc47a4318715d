"""What a new job runs: a version of a model, or the stages of an application (decision 65)."""

from __future__ import annotations

from typing import Final

from idunno.base.errors import Conflict, NotFound, NotReady
from idunno.base.ids import APPLICATION_PREFIX, application_named
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, VariantRecord, variants
from idunno.coordinator.state_machine.schema.records import JobRecord, ModelRecord, counts_of, has_one_process
from idunno.jobs.pipeline import Pipeline, Step

PIPELINES_SINCE: Final = 7
TYPED_STAGES_SINCE: Final = 8


def check_upgraded(machine: MachineState) -> None:
    """Raises Conflict."""
    machine.roster.require_version(PIPELINES_SINCE, "a job of an application")


def has_typed_stages(machine: MachineState) -> bool:
    """Whether all nodes can pass blocks between the stages of an application."""
    return machine.roster.machine_version >= TYPED_STAGES_SINCE


def resolve_name(machine: MachineState, name: str) -> tuple[ModelRecord, Pipeline | None]:
    """As `resolve`, for a name that a user has given."""
    application = application_named(name, machine.registry, machine.applications)
    return resolve(machine, application or name, is_application=bool(application))


def note_of(machine: MachineState, job: JobRecord) -> str:
    """Warns if requests for the job's model get other outputs. Clients show only a job's first
    note, so it waits for that of the plan."""
    front = None if job.application or job.digest or job.state == "planning" else machine.applications.find(job.model)
    if front is None:
        return ""
    calls = [
        (stage.mode, stage.output, variant.model, variant.version or job.model_version)
        for stage in front.stages
        for variant in stage.variants
        if not variant.shadow
    ]
    if calls == [("split", "", job.model, job.model_version)]:
        return ""
    return f"this job runs the model {job.model}; {APPLICATION_PREFIX}{job.model} runs the application of that name"


def resolve(machine: MachineState, name: str, *, is_application: bool) -> tuple[ModelRecord, Pipeline | None]:
    """The version under which the job queues, and its stages. Raises NotFound, NotReady,
    Conflict."""
    if not is_application:
        return _serving(machine, name), None
    check_upgraded(machine)
    pipeline = _pipeline(machine, machine.applications.get(name))
    models = [record for key in pipeline.versions if (record := machine.registry.version(*key))]
    if not pipeline.is_plain and (why := fitting.why_not_together(machine.roster, models, now=False)):
        raise Conflict(f"application {name}: {why}")
    return min(models, key=lambda record: _workers_max(machine, record)), pipeline


def _serving(machine: MachineState, model: str) -> ModelRecord:
    record = machine.registry.get(model)
    if record.configured.is_stopped and record.state != "failed":
        return record  # the job waits for its start
    record = machine.registry.serving(model)
    if record.configured.has_volume and len(machine.volume_versions(model)) > 1:
        raise NotReady(f"{model} has a volume, and its version is being replaced: submit the job after that deploy")
    return record


def _workers_max(machine: MachineState, record: ModelRecord) -> int:
    if has_one_process(record) or record.needs.gpus:
        return 0  # it cannot follow the other models to their workers
    fit = len(fitting.nodes_for(machine.roster, record)) if record.needs else 0
    counts = counts_of(record)
    return min(filter(None, (counts.wanted, counts.maximum, fit)), default=1 << 62)


def _pipeline(machine: MachineState, application: ApplicationRecord) -> Pipeline:
    name = application.name
    if not application.stages:
        raise NotReady(f"application {name} has no model, and jobs get no default: see `idunno app set --help`")
    steps: list[Step] = []
    for number, stage in enumerate(application.stages, 1):
        try:
            steps += _steps(machine, application, stage, number)
        except (NotFound, NotReady) as error:
            raise type(error)(f"stage {number} of application {name}: {error}") from None
    stages = tuple((stage.mode, stage.output) for stage in application.stages)
    return Pipeline(
        name, stages, tuple(steps), is_in_front=name in machine.registry, is_typed=has_typed_stages(machine)
    )


def _steps(machine: MachineState, application: ApplicationRecord, stage: StageRecord, number: int) -> list[Step]:
    """Even a split needs all its models, or the moment of the submit would decide over all rows."""
    weights = stage.weights or [str(variant.weight) for variant in stage.variants]
    return [
        Step(
            number, variant.model, _version(machine, application, variant), bool(variant.version), weight, variant.when
        )
        for variant, weight in zip(stage.variants, weights, strict=True)
        if not variant.shadow
    ]


def _version(machine: MachineState, application: ApplicationRecord, variant: VariantRecord) -> int:
    if machine.registry.find(variant.model) is None:
        raise NotFound(f"{variant.model} is not deployed: see `idunno status`")
    if variant.model in dict(application.awaited):
        raise NotFound(f"{variant.model} was undeployed, and another user has taken the name: see `idunno status`")
    serving = _serving(machine, variant.model)
    return variant.version or serving.version


def models_called(machine: MachineState, name: str) -> set[str]:
    """The models that a request for this application or model may wait for."""
    application = machine.applications.find(name)
    return {name} if application is None else {one.model for one in variants(application) if not one.shadow}


def awaits_start(machine: MachineState, name: str) -> bool:
    """Whether no request for this application or model can succeed until a model is started."""
    is_stopped, application = machine.registry.is_stopped, machine.applications.find(name)
    if application is None:
        return is_stopped(name)
    for stage in () if application.default else application.stages:
        stopped = [is_stopped(one.model) for one in stage.variants if not one.shadow]
        if any(stopped) and (all(stopped) or stage.mode == "join"):
            return True
    return False
