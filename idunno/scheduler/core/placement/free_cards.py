"""Finds the GPUs for one more replica of a container.

Rule 1: A version's replicas are spread over zones, machines and cards.
Rule 2: A share goes to the fullest card that has room, so that whole cards stay free.
Rule 3: An ONNX model on GPUs keeps at least one card with enough unreserved memory.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from typing import Final, NamedTuple

from idunno.base.ids import NodeId
from idunno.base.text import some_of
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.reservations import holders, reserved, reserved_by_all
from idunno.coordinator.state_machine.schema.records import Replica
from idunno.models.hosted.devices import WHOLE, CardHolder, Device
from idunno.models.hosted.needs import Needs
from idunno.scheduler.core.placement.load_costs import format_size

NAMES_SHOWN: Final = 8


class Spot(NamedTuple):
    """A place for one replica."""

    node: NodeId
    cards: tuple[str, ...]


class _OnnxModels(NamedTuple):
    """The ONNX models that fit the same cards."""

    cards: list[Device]  # of the present nodes
    needs: dict[str, int]  # the bytes of each model

    def last_cards(self, taken: Counter[str]) -> tuple[int, set[str]]:
        """The largest need that a card can still meet, or 0, and the cards that can."""
        rooms = {card.id: card.memory_bytes - taken[card.id] for card in self.cards}
        most = max(rooms.values(), default=0)
        need = max((need for need in self.needs.values() if need <= most), default=0)
        return need, {card for card, room in rooms.items() if room >= need}


class FreeCards:
    """What the other deployments leave to one of them. It is valid until the state changes."""

    def __init__(self, machine: MachineState, model: str) -> None:
        self._machine, self._roster, self._model = machine, machine.roster, model

    @cached_property
    def _others(self) -> Counter[str]:
        return reserved_by_all(self._machine.registry.all_replicas(), but=self._model)

    @cached_property
    def _onnx_models(self) -> list[_OnnxModels]:
        machine, groups = self._machine, dict[Needs, _OnnxModels]()
        names = {one.model for one in machine.registry.all_versions() if one.needs.gpu and not one.needs.gpus}
        for record in (one for name in sorted(names) for one in machine.versions_in_use(name)):
            if (need := fitting.gpu_bytes(record.needs, record.files)) and not record.unloaded_by:
                if record.needs not in groups:
                    nodes = present_nodes_for(machine, fitting.Planned(record.needs))
                    cards = [card for node in nodes for card in self._roster.resources(node).devices]
                    groups[record.needs] = _OnnxModels(cards, {})
                needs = groups[record.needs].needs
                needs[record.model] = max(need, needs.get(record.model, 0))
        return list(groups.values())

    def find(self, version: int, needs: Needs, nodes: Sequence[NodeId], own: Sequence[Replica]) -> Spot | None:
        """The best place beside the deployment's `own` replicas. Earlier `nodes` win a tie."""
        taken = self._others + reserved(own)
        siblings = [one for one in own if one.version == version]
        on_card = Counter(card for one in siblings for card in one.cards)
        on_node = Counter(one.node for one in siblings)
        in_zone = Counter(self._roster.zone(one.node) for one in siblings)
        for_onnx = [last for group in self._onnx_models if (last := group.last_cards(taken))[0]]
        wanted_by_onnx = {card for _, cards in for_onnx for card in cards}

        def card_rank(card: Device) -> tuple[int, bool, bool, int]:
            return on_card[card.id], not taken[card.id], card.id in wanted_by_onnx, card.memory_bytes - taken[card.id]

        def leaves_room(cards: Sequence[Device]) -> bool:
            left = {card.id: card.memory_bytes - taken[card.id] - (needs.gpu_memory or WHOLE) for card in cards}
            return all(any(left.get(card, need) >= need for card in last) for need, last in for_onnx)

        options: list[tuple[NodeId, list[Device]]] = []
        for node in nodes:
            suitable = needs.suitable_cards(self._roster.resources(node))
            free = sorted((card for card in suitable if _has_room(card, needs, taken)), key=card_rank)
            groups = (free[first : first + needs.gpus] for first in range(len(free) - needs.gpus + 1))
            if group := next(filter(leaves_room, groups), None):
                options.append((node, group))
        if not options:
            return None
        node, group = min(
            options, key=lambda one: (in_zone[self._roster.zone(one[0])], on_node[one[0]], card_rank(one[1][-1]))
        )
        return Spot(node, tuple(card.id for card in group))

    def who_holds(self, nodes: Sequence[NodeId]) -> str:
        """The cards of these nodes with their holders, for a message."""
        held, cards = holders(self._machine), list[str]()
        for node in nodes:
            for number, card in enumerate(self._roster.resources(node).devices):
                users = ", ".join(_holder_text(one, card) for one in held.get((node, card.id), ()))
                free = f"free, {format_size(card.memory_bytes)}"
                cards.append(f"GPU {number} of {self._roster.name(node)}: {users or free}")
        text = "; ".join(cards[:NAMES_SHOWN])
        if len(cards) > NAMES_SHOWN:
            others = {one.model for node, card in held if node in nodes for one in held[node, card]}
            text += f"; {len(cards) - NAMES_SHOWN} more GPUs; all holders: {some_of(sorted(others), NAMES_SHOWN)}"
        if names := sorted(name for group in self._onnx_models for name in group.needs):
            text += f"; unreserved memory must be left for {some_of(names, NAMES_SHOWN)}"
        return text


def unreserved_bytes(machine: MachineState, node: NodeId, taken: Counter[str]) -> list[int]:
    """Of each card of the node, for ONNX models."""
    return [max(0, card.memory_bytes - taken[card.id]) for card in machine.roster.resources(node).devices]


def has_unreserved_room(machine: MachineState, version: fitting.Version, nodes: Sequence[NodeId]) -> bool:
    """Whether the reservations leave room for this ONNX model on one of the nodes."""
    need, taken = fitting.gpu_bytes(version.needs, version.files), reserved_by_all(machine.registry.all_replicas())
    return any(size >= need for node in nodes for size in unreserved_bytes(machine, node, taken))


def present_nodes_for(machine: MachineState, version: fitting.Version) -> list[NodeId]:
    return [node.node for node in fitting.nodes_for(machine.roster, version) if node.presence == "present"]


def _has_room(card: Device, needs: Needs, taken: Counter[str]) -> bool:
    return taken[card.id] + needs.gpu_memory <= card.memory_bytes if needs.gpu_memory else not taken[card.id]


def _holder_text(holder: CardHolder, card: Device) -> str:
    is_whole = holder.memory_bytes >= card.memory_bytes
    share = "" if is_whole else f" ({format_size(holder.memory_bytes)} of {format_size(card.memory_bytes)})"
    return f"{holder.model} version {holder.version}{share}"
