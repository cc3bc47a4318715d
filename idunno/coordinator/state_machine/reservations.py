"""Who holds which GPU, and the handler that changes that (decision 107).

Rule 1: The replicas of all deployments together never reserve more of a card than it has.
Rule 2: A whole card is shared with nothing.
Rule 3: A card is known by its id alone, since several nodes of one machine may offer it.
Rule 4: Only a node with a replica of such a version is its worker.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema.commands import NEW_VERSION, Reserve
from idunno.coordinator.state_machine.schema.records import Replica
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.state_machine.volume_changes import confine_to_holder
from idunno.models.hosted.devices import WHOLE, CardHolder

type Card = tuple[NodeId, str]


def reserved(replicas: Iterable[Replica]) -> Counter[str]:
    """The bytes that they hold of each card."""
    total = Counter[str]()
    for replica in replicas:
        own = Counter(dict.fromkeys(replica.cards, replica.memory_bytes or WHOLE))
        total.update(own | reserved(replica.displaced) if replica.displaced else own)
    return total


def reserved_by_all(replicas: Mapping[str, Iterable[Replica]], *, but: str = "") -> Counter[str]:
    """`but`: a deployment to leave out."""
    return reserved(replica for model, its in replicas.items() if model != but for replica in its)


def holders(machine: MachineState) -> dict[Card, list[CardHolder]]:
    """Of each offered card that has any. A version's shares of one card are added up."""
    held: dict[str, list[CardHolder]] = {}
    for model, replicas in sorted(machine.registry.all_replicas().items()):
        for version in sorted({replica.version for replica in replicas}):
            for card, size in reserved(one for one in replicas if one.version == version).items():
                held.setdefault(card, []).append(CardHolder(model, version, size))
    return {
        (node.node, card.id): [
            replace(one, memory_bytes=min(one.memory_bytes, card.memory_bytes)) for one in held[card.id]
        ]
        for node in machine.roster.nodes()
        for card in machine.roster.resources(node.node).devices
        if card.id in held
    }


def may_be_worker(machine: MachineState, model: str, version: int, node: NodeId) -> bool:
    """Rule 4."""
    record = machine.registry.version(model, version)
    if record is None or not record.needs.gpus:
        return True
    return any((one.version, one.node) == (version, node) for one in machine.registry.replicas(model))


def check_reserve(machine: MachineState, command: Reserve) -> None:
    """Raises Conflict if the state has changed since the scheduler planned this."""
    model, registry = command.model, machine.registry
    registry.check_not_stopped(model)
    if registry.replicas(model) != command.old:
        raise Conflict(f"the replicas of {model[:80]} have changed meanwhile: try again")
    others, before = reserved_by_all(registry.all_replicas(), but=model), reserved(command.old)
    after = reserved(command.new)
    for replica in command.new:
        sizes = {card.id: card.memory_bytes for card in machine.roster.resources(replica.node).devices}
        for card in replica.cards:
            total = others[card] + after[card]
            if after[card] > before[card] and not (card in sizes and (total <= sizes[card] or total == WHOLE)):
                raise Conflict(f"a GPU for {model[:80]} was taken meanwhile: try again, or see `idunno members`")
    for stopped in (one for replica in command.new for one in replica.displaced if one in command.old):
        is_last = all(one.version != stopped.version for one in command.new)
        has_job, is_pinned = (
            machine.ledger.needs(model, stopped.version),
            machine.applications.pins(model, stopped.version),
        )
        if is_last and (has_job or is_pinned):
            raise Conflict(f"a job or an application has begun to use the last replica of {model[:80]}: try again")


def apply_reserve(machine: MachineState, command: Reserve, new_version: int = NEW_VERSION) -> None:
    """Store the replicas, and keep rule 4. `new_version`: that of the deploy which brings them."""
    model, registry, name = command.model, machine.registry, machine.roster.name
    replicas = tuple(replace(one, version=new_version) if one.version == NEW_VERSION else one for one in command.new)
    registry.set_replicas(model, replicas)
    known = {(one.version, one.number) for one in command.old}
    for record in registry.versions(model):
        for worker in record.workers:
            if worker.state != "failed" and not may_be_worker(machine, model, record.version, worker.node):
                registry.unassign(model, record.version, worker.node, command.reason, name)
    for replica in replicas:
        if (replica.version, replica.number) not in known:
            registry.assign(model, replica.version, replica.node, name, machine.now_ms)
    confine_to_holder(machine, model)


def _reserve(machine: MachineState, command: Reserve, caller: Caller) -> Done:
    machine.registry.get(command.model)
    check_reserve(machine, command)
    apply_reserve(machine, command)
    machine.emit(e.ModelChanged(command.model))
    return Done()


HANDLERS: Final[Handlers] = {Reserve: _reserve}
