# `cluster.members` and `cluster.status`: what a node reports about
# itself and its cluster.
from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from idunno.base.errors import IdunnoError, Unavailable
from idunno.base.times import iso_time
from idunno.coordinator.api import (
    MEMBER_EVENTS,
    MEMBERS,
    STATUS,
    Attention,
    Member,
    MemberEvent,
    MemberEvents,
    Members,
    MembersResponse,
    Status,
    StatusResponse,
)
from idunno.coordinator.messages import KNOWN_MEMBERS, KnownMembers
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.reading import sees_all
from idunno.coordinator.state_machine.schema.applications import variants
from idunno.coordinator.state_machine.schema.records import ModelRecord
from idunno.features.canary.service import rolled_back
from idunno.features.health.core import merged
from idunno.features.health.service.exchange import HealthExchange
from idunno.features.notify.core.outbox import failing_targets
from idunno.features.schedules.api import ScheduleInfo
from idunno.features.schedules.service.service import ScheduleService
from idunno.features.streams.api import StreamInfo
from idunno.features.streams.service.handlers import StreamService
from idunno.features.volumes.core.problems import awaited_secondaries, volume_problems
from idunno.membership.detector import Membership
from idunno.node.members.known_members import MemberDirectory
from idunno.node.services.attention import (
    BrokenApplication,
    UnreadyModel,
    closed_links,
    except_of_stopped,
    lacking_gpus,
    lacking_workers,
    refused_clone,
    streams_at_rest,
)
from idunno.node.services.dataset_warnings import dataset_warnings
from idunno.node.services.full_disks import models_by_node
from idunno.node.services.status_report import (
    BLOCKS_SHOWN_MAX,
    LeaderView,
    StatusInputs,
    members,
    state_since_ms,
    status,
)
from idunno.node.system.context import NodeContext
from idunno.scheduler.service import SchedulerService
from idunno.scheduler.state.views import is_loading, model_info, versions_that_can_serve, why_not_called
from idunno.sdfs.leader.leader import Leading
from idunno.wire.calls import Actor, Call, Empty, Role

log = logging.getLogger("idunno.node")

LEADER_S: Final = 1.0
"""The timeout for the leader's part of the status. A user is waiting, possibly because the leader
is frozen."""


class Problems(NamedTuple):
    """All problems that a node knows of."""

    entries: list[Attention]
    is_complete: bool  # otherwise a problem without an entry may still be open


class StatusService:
    """Serves status and members. `shortage`, `clock_problem` and `loop_late` report this machine's
    problems. `http` adds the nodes' HTTP addresses, and `gpus` the use of their GPUs."""

    def __init__(
        self,
        node: NodeContext,
        membership: Membership,
        known: MemberDirectory,
        *,
        files: Leading,
        scheduler: SchedulerService,
        health: HealthExchange,
        shortage: Callable[[], str],
        clock_problem: Callable[[], str],
        loop_late: Callable[[], dict[str, int]],
        http: Callable[[Sequence[Member]], Awaitable[list[Member]]] | None = None,
        gpus: Callable[[Sequence[Member]], Awaitable[list[Member]]] | None = None,
        http_warnings: Callable[[], list[str]] = list,
        clones: Callable[[], Mapping[str, str]] = dict,
        certificate_problems: Callable[[], Iterable[Attention]] = list,
        streams: StreamService | None = None,
        schedules: ScheduleService | None = None,
    ) -> None:
        self._http, self._gpus, self._http_warnings, self._streams = http, gpus, http_warnings, streams
        self._schedules, self._health, self._clones = schedules, health, clones
        self._node, self._membership, self._known = node, membership, known
        self._files, self._scheduler, self._certificate_problems = files, scheduler, certificate_problems
        self._shortage, self._clock_problem, self._loop_late = shortage, clock_problem, loop_late
        node.server.register(MEMBERS, self._members)
        node.server.register(MEMBER_EVENTS, self._events)
        node.server.register(STATUS, self._status)
        node.server.register(KNOWN_MEMBERS, self._known_members)

    def own_status(self, *, every_problem: bool = False) -> StatusResponse:
        """The status from what this node knows without asking others."""
        leader_view = self._leader_view(errors=True) if self._node.driver.is_leader else None
        streams = self._streams.own_view() if self._streams else []
        return status(self._seen(leader_view, streams), every_problem=every_problem)

    async def problems(self) -> Problems:
        """The problems of the whole cluster on the leader, and those that it can see elsewhere."""
        streams = await self._streams.overview() if self._streams and self._node.driver.is_leader else []
        view = self._leader_view(errors=False) if self._node.driver.is_leader else None
        entries = status(self._seen(view, streams), every_problem=True).attention
        return Problems(entries, view is not None and not view.recovering and self._health.is_complete)

    def may_serve(self, model: str) -> bool:
        """False while its recovery is in doubt, it has no worker, or a node has models to load."""
        record = self._node.machine.registry.find(model)
        if record is None or record.unloaded_by:
            return True
        if self._health.is_doubted(model):
            return False
        return any(worker.state == "ready" for worker in record.workers) and not any(self._health.awaited())

    def own_members(self) -> MembersResponse:
        view = {member.node: member for member in self._membership.view()}
        roster, driver = self._node.machine.roster.nodes(), self._node.driver
        rows = members(roster, view, driver.me, driver.leader, self._node.now_ms())
        return MembersResponse(list(map(self._with_resources, rows)), has_releases=True)

    def _with_resources(self, member: Member) -> Member:
        has = self._node.machine.roster.resources(member.id)
        if (support := has.containers) is not None:
            whose = "unavailable" if support.why_not else support.is_for
            member = replace(
                member, containers=whose, architecture=support.architecture, why_no_containers=support.why_not
            )
        return replace(
            member, labels=list(has.labels), cpus=has.cpus, memory_bytes=has.memory_bytes, devices=list(has.devices)
        )

    def job_rates(self) -> dict[str, float]:
        """The rates of jobs only: on the scheduler, those in the status include requests."""
        return self._scheduler.job_rates()

    def members_since(self) -> dict[str, float]:
        """When each member entered its state, in seconds since 1970, by name."""
        view = {member.node: member for member in self._membership.view()}
        return {one.name: state_since_ms(one, view.get(one.node)) / 1000 for one in self._node.machine.roster.nodes()}

    async def _members(self, call: Call[Members]) -> MembersResponse:
        response = self.own_members()
        if not response.members:  # not even this node: a user would believe an empty table
            raise Unavailable(
                f"node {self._node.name} has not heard from the cluster since its start, "
                "so it does not know the members; try another node, or see `idunno status`"
            )
        if not call.request.states_only:
            for add_to in filter(None, (self._http, self._gpus)):
                response = replace(response, members=await add_to(response.members))
        return response

    async def _known_members(self, call: Call[Empty]) -> KnownMembers:
        return KnownMembers(self._known.members())

    async def _events(self, call: Call[Empty]) -> MemberEvents:
        return self.own_events()

    def own_events(self) -> MemberEvents:
        return MemberEvents(
            [
                MemberEvent(iso_time(event.at_ms), event.kind, event.name, event.node, event.reason, event.accuser)
                for event in self._membership.events()
            ]
        )

    async def _status(self, call: Call[Status]) -> StatusResponse:
        streams: list[StreamInfo] = []
        if self._streams is None or call.request.own:
            leader_view = await self._view_for(call)
        else:
            leader_view, streams = await asyncio.gather(self._view_for(call), self._streams.overview())
        # For other callers, the rule of this call shortens the list once it has hidden its details.
        is_whole = call.request.every_problem or not sees_all(call.actor, self._node.machine)
        response = status(self._seen(leader_view, streams, call.actor), every_problem=is_whole)
        return replace(response, attention=merged(response.attention))

    async def _view_for(self, call: Call[Status]) -> LeaderView | None:
        if self._node.driver.is_leader:
            return self._leader_view(errors=call.actor.may(Role.ADMIN))
        leader = self._node.driver.leader
        if leader is None or call.request.own:
            return None
        request = Status(own=True, every_problem=True)
        try:
            response = await self._node.peers.to(leader).call(STATUS, request, timeout_s=LEADER_S, actor=call.actor)
        except IdunnoError as error:
            log.info("leader did not complete status", extra={"error": str(error)})
            return None
        return LeaderView(
            response.copies_missing,
            response.lag,
            response.recovering,
            response.queue.get("waiting", 0),
            tuple(response.blocks_lost),
            response.disk_problems,
            response.blocks_rotten,
            response.set_aside,
            response.jobs_wait,
            response.unconfined,
            response.mismatched,
            response.unsettled,
            response.attention,
            response.uncalled,
        )

    def _leader_view(self, *, errors: bool) -> LeaderView:
        """`errors`: with the workers' last errors, which may hold a user's data."""
        lag = {self._known.name(follower): behind for follower, behind in self._node.driver.lag().items()}
        leading = self._files
        # Until the leader has taken over, its state machine may be as old as its start: with an old
        # roster, or an empty one.
        recovering = not leading.begun or leading.recovering or self._scheduler.recovering
        missing = 0 if recovering else self._files.copies_missing
        lost = tuple(self._files.lost()[:BLOCKS_SHOWN_MAX])
        disks = {self._known.name(of): why for of, why in self._files.disk_problems().items()}
        corrupt = {self._known.name(of): count for of, count in leading.corrupt_blocks().items()}
        return LeaderView(
            missing,
            lag,
            recovering,
            self._scheduler.waiting,
            lost,
            disks,
            corrupt,
            self._scheduler.excluded(errors=errors),
            self._scheduler.jobs_wait(),
            self._scheduler.unconfined(),
            self._scheduler.mismatched(),
        )

    def _schedules_for(self, actor: Actor | None) -> Iterator[ScheduleInfo]:
        """The error of a run may quote its owner's data."""
        for schedule in self._schedules.overview() if self._schedules else ():
            may_see = actor is not None and schedule.is_visible_to(actor)
            yield schedule if may_see else replace(schedule, last_error="")

    def _seen(
        self, leader_view: LeaderView | None, streams: list[StreamInfo], actor: Actor | None = None
    ) -> StatusInputs:
        machine = self._node.machine
        tasks = machine.ledger.unfinished_tasks()
        reported = self._health.problems(leader_view.problems if leader_view else None)
        reported += [refused_clone(node, address) for node, address in self._clones().items()]
        reported += volume_problems(machine, self._node.now_ms())
        reported += closed_links(machine)
        reported += self._certificate_problems()
        reported += failing_targets(machine.secrets)
        schedules = list(self._schedules_for(actor))
        reported += dataset_warnings(machine.ledger, schedules, actor, self._node.now_ms())
        stopped = {one.model for one in machine.registry.each() if one.configured.is_stopped}
        reported = except_of_stopped(reported, stopped)
        return StatusInputs(
            cluster=machine.roster.cluster,
            me=self._node.driver.me,
            leader=self._node.driver.leader,
            term=self._node.driver.term,
            commit=self._node.driver.commit,
            applied=self._node.driver.applied_index,
            roster=machine.roster.nodes(),
            view={member.node: member for member in self._membership.view()},
            files=machine.namespace.files,
            stored_bytes=dict(machine.namespace.usage.by_kind),
            unique_bytes=machine.namespace.usage.unique_bytes(machine.references.total_bytes),
            unique_model_bytes=machine.namespace.usage.models.total,
            stopped=stopped,
            streams_at_rest=streams_at_rest(machine, streams),
            models_loading=sum(map(is_loading, machine.registry.models())),
            models=dict(Counter(map(_counted_state, machine.registry.models()))),
            tasks={"ready": tasks.ready, "success": tasks.success, "failed": tasks.failed},
            rates=self._scheduler.rates(),
            stopped_applying=self._node.driver.problem or "",
            leader_view=leader_view,
            machine_version=machine.roster.machine_version,
            now_ms=self._node.now_ms(),
            loop_late=self._loop_late(),
            shortage=self._shortage(),
            clock_problem=self._clock_problem(),
            unready=list(unready_models(machine)),
            rolled_back=rolled_back(machine.registry),
            streams=streams,
            http_warnings=self._http_warnings(),
            reported=[*reported, *lacking_workers(machine.registry.models(), reported), *lacking_gpus(machine)],
            on_full_disks=models_by_node(machine, leader_view.disk_problems if leader_view else ()),
            awaited=[*self._health.awaited(), *awaited_secondaries(machine, self._node.now_ms())],
            uncalled=self._health.uncalled(),
            broken=list(broken_applications(machine)),
            schedules=schedules,
        )


def _counted_state(record: ModelRecord) -> str:
    """A stopped model does not count as failed, even if its only deploy has."""
    return "undeployed" if record.configured.is_stopped else record.state


def unready_models(machine: ClusterStateMachine) -> Iterator[UnreadyModel]:
    for serving in machine.registry.models():
        if fitting.why_volume_is_away(machine, serving.model):  # that has an entry of its own
            continue
        if serving.configured.is_stopped:
            continue
        rollout = machine.registry.rollout(serving.model)
        tried = machine.registry.version(serving.model, rollout.version) if rollout is not None else None
        newest = tried or machine.registry.pending(serving.model) or serving
        has_failed = newest.state == "failed"
        is_unassigned = newest.state == "undeployed" and not newest.workers
        lacks_workers = is_unassigned or fitting.why_none(machine.roster, newest)
        if has_failed or (lacks_workers and not newest.unloaded_by):
            oldest = min(versions_that_can_serve(machine, newest.model), default=newest.version)
            yield UnreadyModel(
                newest.model,
                newest.version,
                has_failed,
                model_info(machine, newest).reason,
                newest.created_ms / 1000,
                serving=serving.version if serving.state == "deployed" and serving is not newest else 0,
                can_roll_back=newest is tried or (newest is serving and oldest < newest.version),
            )


def broken_applications(machine: ClusterStateMachine) -> Iterator[BrokenApplication]:
    for record in machine.applications.each():
        awaited = dict(record.awaited)
        faults = {
            one.model: why_not_called(machine, one.model, is_awaited=one.model in awaited) for one in variants(record)
        }
        if any(why for model, why in faults.items() if model in awaited or not machine.registry.is_stopped(model)):
            is_serving = all(
                (any if stage.mode == "split" else all)(
                    not faults[one.model] for one in stage.variants if not one.shadow
                )
                for stage in record.stages
            )
            yield BrokenApplication(record.name, "; ".join(filter(None, faults.values())), is_serving)
