"""Decides the next list of a deployment's replicas on GPUs (decision 107).

Rule 1: A version takes free cards first. It never takes those of another deployment.
Rule 2: A pending version that finds none displaces replicas for its first one. If it fails, they
        start again.
Rule 3: Once it serves, the old version's replicas fill the gap to its count, and are replaced one
        at a time, while all of its own are ready.
Rule 4: A replica on a node that is away, or has failed to set it up, moves to free cards. Without
        any, it keeps its place.
Rule 5: The last replica of a version that a job needs stays, and so do those of a pinned version.
Rule 6: A replica restarts for new settings only while no other of its version is starting.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.commands import Reserve
from idunno.coordinator.state_machine.schema.records import Replica
from idunno.coordinator.state_machine.state.registry import ERROR_MAX
from idunno.scheduler.core.common.messages import ReplicaReport
from idunno.scheduler.core.placement.free_cards import FreeCards, Spot
from idunno.scheduler.core.placement.replica_goals import Goal

type Reports = Mapping[NodeId, Sequence[ReplicaReport]]
"""As in the last poll of each worker that has polled this scheduler."""


def next_replicas(machine: MachineState, model: str, goals: Sequence[Goal], reports: Reports) -> Reserve:
    """`goals`: in the order in which they get free cards."""
    plan = _Plan(machine, model, goals)
    plan.note_reports(reports)
    plan.release()
    for goal in goals:
        plan.shrink(goal)
    for goal in goals:
        plan.grow(goal)
    plan.retire()
    for goal in goals:
        plan.give_restart_turn(goal, reports)
    reason = "; ".join(dict.fromkeys(plan.reasons)) or "the state of a replica has changed"
    return Reserve(model, machine.registry.replicas(model), tuple(plan.replicas), reason[:ERROR_MAX])


def live_replicas(replicas: Sequence[Replica], version: int, present: Collection[NodeId]) -> list[Replica]:
    """Those of the version whose nodes are present."""
    return [one for one in replicas if one.version == version and one.node in present]


class _Plan:
    """The list with the changes that were decided so far."""

    def __init__(self, machine: MachineState, model: str, goals: Sequence[Goal]) -> None:
        self._model, self._roster, self._free = model, machine.roster, FreeCards(machine, model)
        self._present = set(machine.roster.present_nodes())
        self._goals = {goal.version: goal for goal in goals}
        self._is_switching = any(goal.role == "pending" for goal in goals)
        self.replicas = list(machine.registry.replicas(model))
        self.reasons: list[str] = []
        self._last_number = machine.registry.last_replica(model)

    # -- the rules ---------------------------------------------------------------------------------

    def note_reports(self, reports: Reports) -> None:
        for index, replica in enumerate(self.replicas):
            if replica.node not in self._present or replica.node in reports:
                report = self._report(replica, reports)
                is_ready, error = (report.is_ready, report.error[:ERROR_MAX]) if report else (False, "")
                may_restart = replica.may_restart and report is not None and report.wants_restart
                self.replicas[index] = replace(replica, is_ready=is_ready, error=error, may_restart=may_restart)

    def release(self) -> None:
        for replica in list(self.replicas):
            goal = self._goals.get(replica.version)
            if goal is None or not self._fits(replica) or (replica.displaced and goal.role == "superseded"):
                self._remove(replica, f"version {replica.version} gives up its GPUs on {self._name(replica.node)}")
                self.replicas += [_restarted(one) for one in replica.displaced if self._fits(one)]
            elif replica.displaced and goal.role != "pending":
                self._update(replica, displaced=())

    def shrink(self, goal: Goal) -> None:
        if goal.role == "superseded":
            return
        own = self._of(goal)
        surplus = self._least_needed(own)[: max(0, len(own) - goal.wanted)]
        if not goal.is_deployed and len(self._lost(goal)) < len(own):  # or it would wait for absent workers
            surplus += [one for one in own if one.node not in self._present and one not in surplus]
        for replica in surplus:
            self._remove(replica, f"version {goal.version} does without its replica on {self._name(replica.node)}")

    def grow(self, goal: Goal) -> None:
        displaced = sum(one.version == goal.version for replica in self.replicas for one in replica.displaced)
        while len(self._of(goal)) - len(self._lost(goal)) + displaced < goal.wanted:
            if spot := self._find(goal, without=()):  # a lost one's container may still run
                self._add(goal, spot, without=self._lost(goal)[:1])
            elif not self._displace(goal):
                return

    def retire(self) -> None:
        gap = sum(self._gap(goal) for goal in self._goals.values() if goal.role == "serving")
        for goal in self._goals.values():
            own = self._least_needed(self._of(goal))[::-1]
            kept = goal.wanted if goal.role == "superseded" else len(own)
            for replica in own[:kept]:
                self._update(replica, is_retiring=False)
            for replica in own[kept:]:
                if gap > 0 and replica.is_ready:
                    self._update(replica, is_retiring=True)
                    gap -= 1
                else:
                    self._remove(replica, f"version {goal.version} no longer serves")

    def give_restart_turn(self, goal: Goal, reports: Reports) -> None:
        live = [one for one in self._live(goal) if one.node not in goal.failed]
        if not any(one.may_restart or not (one.is_ready or one.error) for one in live):
            for replica in live:
                if (report := self._report(replica, reports)) is not None and report.wants_restart:
                    self._update(replica, may_restart=True)
                    self.reasons.append(f"a replica on {self._name(replica.node)} restarts")
                    return

    # -- steps -------------------------------------------------------------------------------------

    def _gap(self, serving: Goal) -> int:
        """How many old replicas stand in for missing ones. Call it after `grow`."""
        ready = sum(one.is_ready for one in self._of(serving))
        if ready and self._may_displace(serving):  # it has all that it can get, so the rollout is over
            return 0
        return serving.wanted - max(1, ready)

    def _displace(self, goal: Goal) -> bool:
        """Give the version one more replica in place of as few others as possible."""
        if not self._may_displace(goal):
            return False
        candidates = self._least_needed(self._displaceable(goal))
        options = []
        for node in dict.fromkeys(one.node for one in candidates if one.node in goal.open):
            here = [one for one in candidates if one.node == node]
            for count in range(1, len(here) + 1):
                if spot := self._find(goal, without=here[:count], nodes=(node,)):
                    options.append((spot, [one for one in here[:count] if not set(one.cards).isdisjoint(spot.cards)]))
                    break
        if not options:
            return False
        spot, victims = min(options, key=lambda option: sum(one.is_ready for one in option[1]))
        self._add(goal, spot, without=victims)
        if goal.role == "pending":
            self._update(self.replicas[-1], displaced=tuple(victims))
        return True

    def _may_displace(self, goal: Goal) -> bool:
        if goal.role == "pending":
            return not self._of(goal) and not goal.failed
        is_whole = all(one.is_ready for one in self._live(goal))
        return goal.role == "serving" and is_whole and not self._is_switching

    def _displaceable(self, goal: Goal) -> list[Replica]:
        found = []
        for other in self._goals.values():
            if other is not goal and other.role in ("serving", "superseded"):
                own = self._least_needed(self._live(other))
                found += own[:-1] if other.has_job else own
        return found

    def _find(self, goal: Goal, *, without: Sequence[Replica], nodes: Sequence[NodeId] | None = None) -> Spot | None:
        rest = [one for one in self.replicas if one not in without]
        return self._free.find(goal.version, goal.needs, goal.open if nodes is None else nodes, rest)

    def _add(self, goal: Goal, spot: Spot, *, without: Sequence[Replica]) -> None:
        for old in without:
            self._remove(old, f"a replica of version {old.version} on {self._name(old.node)} is replaced")
        self._last_number += 1
        self.replicas.append(Replica(self._last_number, goal.version, spot.node, spot.cards, goal.needs.gpu_memory))
        self.reasons.append(f"a replica reserves {goal.needs.gpu_text} on {self._name(spot.node)}")

    def _remove(self, replica: Replica, why: str) -> None:
        self.replicas.remove(replica)
        self.reasons.append(why)

    def _update(self, replica: Replica, **changes: object) -> None:
        self.replicas[self.replicas.index(replica)] = replace(replica, **changes)

    def _of(self, goal: Goal) -> list[Replica]:
        return [one for one in self.replicas if one.version == goal.version]

    def _live(self, goal: Goal) -> list[Replica]:
        return live_replicas(self.replicas, goal.version, self._present)

    def _lost(self, goal: Goal) -> list[Replica]:
        return [one for one in self._of(goal) if one.node not in self._present or one.node in goal.failed]

    def _least_needed(self, replicas: Sequence[Replica]) -> list[Replica]:
        """A worker loads its lowest number first, so the highest goes first."""
        return sorted(
            replicas, key=lambda one: (one.is_ready, not one.is_retiring, one.node in self._present, -one.number)
        )

    def _fits(self, replica: Replica) -> bool:
        """Whether its node may still run it, and still offers its cards."""
        if (goal := self._goals.get(replica.version)) is None or replica.node not in goal.fit:
            return False
        offered = {card.id for card in goal.needs.suitable_cards(self._roster.resources(replica.node))}
        return offered.issuperset(replica.cards)

    def _report(self, replica: Replica, reports: Reports) -> ReplicaReport | None:
        own = reports.get(replica.node, ()) if replica.node in self._present else ()
        key = self._model, replica.version, replica.number
        return next((one for one in own if (one.model, one.version, one.number) == key), None)

    def _name(self, node: NodeId) -> str:
        return self._roster.name(node)


def _restarted(replica: Replica) -> Replica:
    return Replica(replica.number, replica.version, replica.node, replica.cards, replica.memory_bytes)
