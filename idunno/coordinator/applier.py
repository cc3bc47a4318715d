# Passes committed entries to the state machine, and the effects of these entries to the
# subscribers.
#
# Rule 1: The state machine comes first. Subscribers are notified after the entry is applied, in the
#         order of the log, and cannot refuse it.
# Rule 2: A subscriber's error is a bug of the subscriber. It is logged with its traceback, and the
#         log goes on. Otherwise one bad subscriber would stop the node's whole state machine.
from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import get_args

from idunno.base.errors import Incompatible
from idunno.base.ids import Index
from idunno.coordinator.state_machine.machine import Applied, ClusterStateMachine
from idunno.coordinator.state_machine.schema.effects import (
    ApplicationChanged,
    DomainChanged,
    Effect,
    JobsReplaced,
    ModelChanged,
    RosterChanged,
)

log = logging.getLogger("idunno.coordinator")

type Subscriber = Callable[[Index, Effect], None]


class Applier:
    """The `apply` function of the driver: Applier(machine)(index, payload)."""

    def __init__(self, machine: ClusterStateMachine) -> None:
        self.machine = machine
        self._subscribers: dict[type[Effect], list[Subscriber]] = {kind: [] for kind in get_args(Effect)}
        self.refused = ""
        """Why nothing more may be applied; "" while entries may be."""

    def subscribe(self, subscriber: Subscriber, *kinds: type[Effect]) -> None:
        """From now on call `subscriber(index, effect)` for every effect of these kinds, or of all
        kinds if none is given. The subscriber must not block. It must put slow work into a bounded
        queue."""
        for kind in kinds or self._subscribers:
            self._subscribers[kind].append(subscriber)

    def __call__(self, index: Index, payload: bytes) -> Applied:
        """Raises DecodeError or Incompatible for an entry that this version does not know. Then
        nothing more may be applied."""
        if self.refused:
            raise Incompatible(self.refused)
        applied = self.machine.apply(index, payload)
        self._notify(index, applied.effects)
        return applied

    def replace(self, machine: ClusterStateMachine) -> ClusterStateMachine:
        """Replace the state with that of a snapshot. Subscribers are notified as if everything had
        changed. Returns the old state."""
        models = {model.model: None for model in [*self.machine.registry.models(), *machine.registry.models()]}
        applications = {one.name: None for one in [*self.machine.applications.each(), *machine.applications.each()]}
        old = self.machine.become(machine)
        changed: list[Effect] = [ModelChanged(model) for model in models]
        changed += [ApplicationChanged(name) for name in applications]
        self._notify(machine.index, [RosterChanged(), *changed, DomainChanged(), JobsReplaced()])
        return old

    def _notify(self, index: Index, effects: Iterable[Effect]) -> None:
        for effect in effects:
            for subscriber in self._subscribers[type(effect)]:
                try:
                    subscriber(index, effect)
                except Exception:
                    log.exception("follower failed", extra={"index": index, "effect": type(effect).__name__})
