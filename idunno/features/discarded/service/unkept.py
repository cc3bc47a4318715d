"""Finds the data that only a process or a set has, and makes problems of it for `idunno status`.

A problem names no file: such a name may be a user's data, and notifications leave the cluster.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from idunno.base.text import sentence
from idunno.coordinator.api import Attention
from idunno.coordinator.state_machine.machine_state import MachineState, is_stateful
from idunno.coordinator.state_machine.schema.records import counts_of
from idunno.features.discarded.api import UNKEPT_DATA
from idunno.models.hosted.volumes import DISCARDED_DAYS, KEEPS_SINCE
from idunno.worker.discarded.records import SetRecord, has_deployment, version_of
from idunno.worker.discarded.sets import DiscardedSets

LOST_MS: Final = 3 * 86_400_000
"""How long the loss of a set with data is listed: over a weekend."""


def is_unkept(machine: MachineState, record: SetRecord) -> bool:
    """Whether it has data that matters to its owner, and that no volume has or awaits."""
    volume = machine.volumes.find(record.model)
    is_awaited = volume is not None and volume.keeps and volume.takeover == record.name and not volume.is_open
    return _matters(machine, record) and not record.is_gone and not is_awaited


def _matters(machine: MachineState, record: SetRecord) -> bool:
    return record.is_only_copy and has_deployment(machine, record) and not machine.configs.of(record.model).ephemeral


def _is_stateless(machine: MachineState, record: SetRecord) -> bool:
    version = version_of(machine, record)
    return record.is_stateless or not (
        version and is_stateful(version.runtime, version.replication, counts_of(version))
    )


def refusal_of(machine: MachineState, record: SetRecord) -> str:
    """Why the data of a process is not kept yet; "" if it is not meant to be."""
    return "" if _is_stateless(machine, record) else record.why_not_taken


def problems(machine: MachineState, sets: DiscardedSets, node: str, now_ms: int) -> Iterator[Attention]:
    """Those of this node. Only the first entry for a name is listed, so processes come before the
    sets that they keep leaving."""
    for process in sets.processes.values():
        record = process.record
        is_decided = record.why_not_taken or _is_stateless(machine, record)  # else its volume is about to come
        if process.is_serving and is_decided and is_unkept(machine, record):
            yield _of_process(machine, record, node)
    for record in sorted(sets.records.values(), key=lambda one: one.loaded_ns):
        if record.is_saved or _is_minor_stored_set(machine, record):
            continue
        if record.not_kept and _matters(machine, record):
            if now_ms < max(record.gone_ms, record.ended_ms) + LOST_MS:
                yield _loss(record, node)
        elif is_unkept(machine, record):
            why = (
                f"A process of version {record.version} has ended with changed files. They are on one "
                f"disk, for up to {DISCARDED_DAYS} days: save them, and see `idunno docs volumes` to put them back."
            )
            yield _problem(record, node, why, f"idunno volume get {record.model} rescued --discarded")


def _is_minor_stored_set(machine: MachineState, record: SetRecord) -> bool:
    """Release 0.8.0 has reported only a database, until its name had a volume."""
    return record.has_data is None and (not record.has_database or machine.has_volume(record.model))


def _of_process(machine: MachineState, record: SetRecord, node: str) -> Attention:
    model, written = record.model, f"Version {record.version} has changed files"
    if refusal := refusal_of(machine, record):
        is_old = machine.roster.machine_version < KEEPS_SINCE
        why = sentence(f"{written}, which cannot be kept yet: {refusal}")
        return _problem(record, node, why, "idunno upgrade" if is_old else f"idunno models {model}")
    why = (
        f"{written}, but it may have several processes, and each starts without those changes. "
        "Deploy it with one process to keep them, or confirm that they need not last."
    )
    return _problem(record, node, why, f"idunno config {model} --ephemeral")


def _loss(record: SetRecord, node: str) -> Attention:
    """Without it, the deletion of a set would look like the solution of its problem."""
    why = f"The files that version {record.version} has changed are deleted, because {record.not_kept}."
    title, command = f"{record.model} has lost data on {node}", f"idunno models {record.model}"
    return Attention("soon", title, why, command, node, record.model, kind="data-lost")


def _problem(record: SetRecord, node: str, why: str, command: str) -> Attention:
    """It names the node, so that it stays listed while that is down, for `idunno remove`."""
    title = f"{record.model} has data on {node} that is not kept"
    return Attention("soon", title, why, command, node, record.model, kind=UNKEPT_DATA)
