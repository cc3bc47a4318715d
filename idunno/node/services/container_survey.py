"""Has all nodes try a container, before a client builds an image and for `idunno doctor`."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from idunno.base.errors import Conflict
from idunno.base.ids import check_label
from idunno.coordinator.state_machine import fitting
from idunno.features.doctor.api import CHECK_CONTAINERS, CheckContainers, Finding, Findings
from idunno.features.doctor.core.containers import of_containers
from idunno.features.doctor.core.mounts import of_mounts
from idunno.models.hosted.containers import own_architecture
from idunno.models.hosted.needs import Needs
from idunno.node.services.container_support import EXAMINE_CONTAINERS, TRY_CONTAINERS
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.containers import CONTAINER_WORKERS, TRIALS_S, AskWorkers, ContainerWorkers
from idunno.scheduler.core.placement.free_cards import present_nodes_for
from idunno.scheduler.core.placement.replica_goals import checked_replicas, next_goal
from idunno.scheduler.state import gpu_room
from idunno.wire.calls import Actor, Call, Empty, left_s


class ContainerSurvey:
    """The handlers of both requests."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        node.server.register(CONTAINER_WORKERS, self._on_workers)
        node.server.register(CHECK_CONTAINERS, self._on_check)

    async def _on_workers(self, call: Call[AskWorkers]) -> ContainerWorkers:
        model, stated = check_label("model", call.request.model), call.request.needs
        machine = await self._node.cluster.read(left_s(call))
        needs = fitting.granted_needs(machine, model, stated, call.actor)
        if call.request.wait_s:  # for a node that does not respond, its last report counts
            present = machine.roster.present_nodes()
            await self._node.call_all(present, TRY_CONTAINERS, Empty(), timeout_s=min(TRIALS_S, left_s(call) / 2))
            await self._node.cluster.read(left_s(call))
        return self._workers(call.request, needs, call.actor)

    def _workers(self, request: AskWorkers, needs: Needs, actor: Actor) -> ContainerWorkers:
        """Raises Conflict."""
        model, roster = request.model, self._node.machine.roster
        reports = (roster.resources(node.node).containers for node in roster.nodes())
        in_use = Counter(report.architecture for report in reports if report is not None)
        architectures = [name for name, _ in in_use.most_common()] or [own_architecture()]
        planned = [
            fitting.planned(self._node.machine, model, replace(needs, container=name), actor) for name in architectures
        ]
        counts, causes_outage = dict[str, int](), False
        refusal = Conflict(f"{model} is not deployed, because {fitting.why_none(roster, planned[0])}")
        for version in planned:
            if present := present_nodes_for(self._node.machine, version):
                try:
                    causes_outage |= self._check_gpu_room(request, version)
                    counts[version.needs.container] = len(present)
                except Conflict as error:
                    refusal = error
        if not counts:
            raise refusal
        return ContainerWorkers(counts, causes_outage)

    def _check_gpu_room(self, request: AskWorkers, version: fitting.Planned) -> bool:
        """Returns whether the deploy would cause an outage. Raises Conflict."""
        if not version.needs.gpus:
            return False
        machine, model = self._node.machine, request.model
        wanted = checked_replicas(request.counts.before(machine.configs.of(model).counts))
        goal = next_goal(machine, version, wanted, is_trial=request.is_trial)
        change = gpu_room.first_replicas(machine, model, goal, f"{model} is not deployed")
        return gpu_room.stops_serving(machine, model, change.new)

    async def _on_check(self, call: Call[CheckContainers]) -> Findings:
        names = {member.node: member.name for member in self._node.members() if member.state == "active"}
        trials, errors = await self._node.call_all(names, EXAMINE_CONTAINERS, Empty(), timeout_s=TRIALS_S)
        unchecked = [
            Finding("containers", "warning", f"they were not checked: {error}", "run this again", names[node])
            for node, error in errors.items()
        ]
        machine = self._node.machine
        fit = {
            record.model: [node.name for node in fitting.nodes_for(machine.roster, record)]
            for record in machine.registry.models()
            if record.needs.container and not record.unloaded_by
        }
        of_starts = of_containers({names[node]: trial for node, trial in trials.items()}, fit)
        reasons = {names[node]: one.why_no_mount for node, one in trials.items() if one.why_no_mount is not None}
        holders = [one.holder_name for one in machine.volumes.records() if one.model in fit and len(names) > 1]
        return Findings([*of_starts, *of_mounts("a container", reasons, holders), *unchecked])
