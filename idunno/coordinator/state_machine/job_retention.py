"""How long jobs and their inputs are kept. The rules of machine.py apply."""

from __future__ import annotations

from typing import Final

from idunno.base.errors import Conflict, InvalidArgument
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState
from idunno.coordinator.state_machine.schema.names import input_name
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.state_machine.schema.retention_commands import RetainJob, RetainJobs

KEPT_MS_MAX: Final = 100 * 365 * 86_400_000


def kept_ms_of(machine: MachineState, asked_ms: int) -> int:
    """The retention of a new job. Raises InvalidArgument."""
    return _checked(asked_ms or machine.ledger.kept_ms) if machine.roster.machine_version >= 5 else 0


def drop_input(machine: MachineState, job: str) -> None:
    """Release the input of a finished job, unless it is still read, and remove its upload. Files
    and other jobs with the same blocks have references of their own."""
    record = machine.ledger.job(job)
    if record.drops_input and not record.input_dropped:
        machine.ledger.update(job, input_dropped=True)
        machine.references.remove(() if record.input_small else record.input_blocks, record.client)
        machine.remove_files([input_name(job)])


def _checked(kept_ms: int) -> int:
    if not 0 < kept_ms <= KEPT_MS_MAX:
        raise InvalidArgument(f"a job cannot be kept for {kept_ms} ms: give more than 0, and at most 100 years")
    return kept_ms


def _retain_jobs(machine: MachineState, command: RetainJobs, caller: Caller) -> Done:
    def retain() -> Done:
        done = Done(changed=machine.ledger.kept_ms != _checked(command.kept_ms))
        machine.ledger.kept_ms = command.kept_ms
        return done

    return machine.once(command, "", caller, retain)


def _retain_job(machine: MachineState, command: RetainJob, caller: Caller) -> Done:
    def retain() -> Done:
        record = machine.ledger.job(command.job)
        if not record.kept_ms:  # that also selects the form of its tasks (job_tasks.py)
            raise Conflict(f"job {record.job} is from release 0.1.0, and stays until `idunno forget {record.job}`")
        machine.ledger.update(record.job, kept_ms=_checked(command.kept_ms))
        return Done(changed=record.kept_ms != command.kept_ms)

    return machine.once(command, command.job, caller, retain)


HANDLERS: Final[Handlers] = {RetainJobs: _retain_jobs, RetainJob: _retain_job}
