# Turns a state machine into the first state of a new cluster, with a
# new identity and roster and the same metadata.
#
# Rule 1: Use this only for a state machine that nothing else holds. The result is written as the
#         snapshot with which all first nodes begin.
# Rule 2: Nothing of the old identity is left: no cluster id, key, tokens or certificates. The
#         names of users stay in what they own, and the caller says which are reserved (owners.py).
# Rule 3: Work that waits for clients or nodes that are gone is ended: always the open puts, and
#         unfinished jobs if the state machine is an older state.
# Rule 4: Everything in the trash is kept for its whole time once more. After days without a
#         cluster, or from an older backup, it would otherwise be purged at the first check,
#         although the backup was perhaps restored for it.
from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from idunno.base.ids import Index
from idunno.coordinator.state_machine import trust
from idunno.coordinator.state_machine.domain_changes import mark_keys_exposed
from idunno.coordinator.state_machine.job_changes import drop_input
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.domains import KEY_HOLDER
from idunno.coordinator.state_machine.schema.records import (
    STATE_MACHINE_VERSION_FLOOR,
    NodeRecord,
    TokenRecord,
    UserRecord,
    deployer_of,
)
from idunno.coordinator.state_machine.state.ledger import FINISHED
from idunno.coordinator.state_machine.state.roster import Roster, RosterState


@dataclass(frozen=True, slots=True)
class Founding:
    """The identity, members and access with which a new cluster begins."""

    cluster: str
    cluster_key: bytes
    nodes: tuple[NodeRecord, ...]
    tokens: tuple[TokenRecord, ...]
    users: tuple[UserRecord, ...] = ()


def refound(machine: ClusterStateMachine, founding: Founding, at_ms: int, *, jobs_go_on: bool) -> int:
    """Make `machine` the first state of the new cluster, at the index after its last entry. Returns
    how many jobs were cancelled."""
    old = machine.roster
    machine.advance_time(at_ms)
    now_ms = machine.now_ms
    version = max(old.machine_version, STATE_MACHINE_VERSION_FLOOR)
    machine.roster = Roster(
        RosterState(founding.cluster, founding.cluster_key, version, founding.nodes, founding.users, founding.tokens)
    )
    staying = {node.node for node in founding.nodes}
    machine.domain.record = replace(machine.domain.record, trial=None, trial_ms=0)
    if staying < {node.node for node in old.nodes()}:  # a recovery removes the others
        mark_keys_exposed(machine)
    workers = {worker.node for model in machine.registry.all_versions() for worker in model.workers}
    for gone in sorted(workers - staying):
        machine.registry.remove_node(gone, old.name)
    for volume in machine.volumes.records():
        if volume.secondary is not None and volume.secondary not in staying:
            machine.volumes.put(volume.in_next_pairing(f"{volume.secondary_name} has left the cluster", now_ms))
    deployers = {deployer_of(model) for model in machine.registry.all_versions() if model.access}
    owners = {one.owner for one in machine.registry.all_versions() if one.custody or one.configured.has_settings}
    for user in sorted(deployers | owners | {secret.owner for secret in machine.secrets.records()}):
        trust.enforce(machine, user)
    for put in machine.namespace.open_puts():
        machine.namespace.abort(put.put)
    machine.namespace.trash.keep_from(now_ms)
    cancelled = 0
    if not jobs_go_on:
        for job in list(machine.ledger.jobs()):
            if job.state not in FINISHED:
                machine.ledger.cancel(job.job, "a restore from an older state", now_ms)
                drop_input(machine, job.job)  # backups leave it out
                cancelled += 1
    machine.index = Index(machine.index + 1)
    return cancelled


def what_is_there(machine: ClusterStateMachine) -> str:
    """The contents because of which a machine does not count as empty; "" when it is empty."""
    versions = sum(1 for _ in machine.namespace.each())
    found = [
        (versions, "versions of files"),
        (machine.namespace.trash.versions, "versions in the trash"),
        (len(machine.registry.models()), "models"),
        (len(machine.configs.claims()), "names with settings"),
        (len(machine.applications.each()), "applications"),
        (sum(one.owner != KEY_HOLDER for one in machine.secrets.records()), "secrets or notification targets"),
        (int(machine.domain.active is not None), "domain"),
        (sum(1 for _ in machine.ledger.jobs()), "jobs"),
    ]
    return ", ".join(f"{count} {what}" for count, what in found if count)
