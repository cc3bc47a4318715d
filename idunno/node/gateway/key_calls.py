"""The calls that the gateway's client may make for a limited key (decision 14).

This is the second check, behind that of the route. A call that is not listed here is refused. The
handlers then keep the key to its own jobs and uploads, as they do for any user."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.names import input_of, job_of
from idunno.coordinator.state_machine.schema.records import target_of
from idunno.features.accuracy import api as accuracy
from idunno.features.batches import api as batches
from idunno.models.signature import SIGNATURES
from idunno.scheduler.api import calls as scheduler
from idunno.scheduler.api.applications import APPLICATIONS, GET_PIPELINE
from idunno.scheduler.api.durable import SUBMIT_REQUEST, SUBMIT_REQUEST_WITH_OPTIONS
from idunno.sdfs.core import api as files
from idunno.wire.calls import Method
from idunno.wire.http_keys import FEEDBACK, GRANTS, JOBS, METRICS, PREDICT, Rights

type Rule = Callable[[Any, Rights, ClusterStateMachine], bool]
type Rules = dict[Method[Any, Any], Rule]


def check_call(
    machine: ClusterStateMachine, rights: Rights, grant: str, method: Method[Any, Any], request: Any
) -> None:
    """With a `grant`, only its calls pass, since they have an admin's role. Raises
    PermissionDenied."""
    actions = {grant}.intersection(GRANTS, rights.allow) if grant else set(rights.allow) - GRANTS
    if not any((rule := RULES[action].get(method)) and rule(request, rights, machine) for action in actions):
        raise rights.refusal()


def _always(request: Any, rights: Rights, machine: ClusterStateMachine) -> bool:
    return True


def _is_its_model(request: Any, rights: Rights, machine: ClusterStateMachine) -> bool:
    return rights.covers(request.model)


def _is_input(request: Any, rights: Rights, machine: ClusterStateMachine) -> bool:
    return input_of(request.name) is not None


def _submits_upload(request: scheduler.Submit, rights: Rights, machine: ClusterStateMachine) -> bool:
    return rights.covers(request.model) and input_of(request.input_name) == request.job


def _is_of_its_model(job: str | None, rights: Rights, machine: ClusterStateMachine) -> bool:
    record = machine.ledger.find(job or "")
    return record is not None and rights.covers(target_of(record))


def _is_to_label(request: files.Stat, rights: Rights, machine: ClusterStateMachine) -> bool:
    return request.name.startswith(SIGNATURES) or _is_of_its_model(job_of(request.name), rights, machine)


_OWN_JOBS: Final[Rules] = {
    **dict.fromkeys((files.BEGIN, files.COMMIT, files.PUT_SMALL, files.DELETE), _is_input),
    **dict.fromkeys((files.WRITE_BLOCK, files.ABORT, files.READ_BLOCK, scheduler.GET_JOB, scheduler.OUTPUTS), _always),
    files.STAT: lambda request, *_: request.name.startswith(SIGNATURES) or job_of(request.name) is not None,
}
RULES: Final[dict[str, Rules]] = {
    PREDICT: {
        **_OWN_JOBS,
        SUBMIT_REQUEST: lambda request, rights, _: rights.covers(request.name),
        SUBMIT_REQUEST_WITH_OPTIONS: lambda request, rights, _: rights.covers(request.name),
    },
    JOBS: {
        **_OWN_JOBS,
        **dict.fromkeys((scheduler.GET_MODEL, APPLICATIONS), _always),  # for the stages of an application
        GET_PIPELINE: lambda request, rights, _: rights.covers(request.name),
        **dict.fromkeys((scheduler.SUBMIT, scheduler.SUBMIT_WITH_OPTIONS), _submits_upload),
        **dict.fromkeys((batches.ADD_FILE, batches.GET_FILE, batches.FILES, batches.DELETE_FILE), _always),
        **dict.fromkeys((batches.GET_BATCH, batches.BATCHES, batches.CANCEL_BATCH), _always),
        batches.CREATE: lambda request, rights, _: bool(request.problems) or rights.covers(request.model),
    },
    FEEDBACK: {
        **dict.fromkeys((accuracy.SEGMENTS, accuracy.SEGMENT, accuracy.SCORE), _is_its_model),
        **dict.fromkeys((scheduler.GET_JOB, scheduler.JOBS, files.READ_BLOCK), _always),
        scheduler.OUTPUTS: lambda request, rights, machine: _is_of_its_model(request.job, rights, machine),
        files.STAT: _is_to_label,
    },
    METRICS: {accuracy.ACCURACY: _is_its_model, accuracy.ACCURACY_METRICS: _always},
}
