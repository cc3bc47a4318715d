"""The RPCs of schedules. Any node changes their settings, and the leader runs them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import Conflict, Exhausted, InvalidArgument, PermissionDenied
from idunno.base.ids import check_label
from idunno.base.tasks import Tasks
from idunno.coordinator.state_machine.ownership import code_owners
from idunno.coordinator.state_machine.permissions import present_actor
from idunno.coordinator.state_machine.schema.length_limits import JOB_BYTES_MAX
from idunno.coordinator.state_machine.schema.team_commands import SCHEDULE, Transfer
from idunno.features.audit.service import record_change
from idunno.features.datasets.service import DatasetService
from idunno.features.schedules import api
from idunno.features.schedules.api import AddSchedule, ByName, RunSchedule, ScheduleInfo, ScheduleList, ScheduleSpec
from idunno.features.schedules.core.cron import next_due_ms
from idunno.features.schedules.service import views
from idunno.features.schedules.service.launcher import Launcher
from idunno.features.schedules.service.records import Schedule, ScheduleRecords, Settings
from idunno.features.schedules.service.watcher import Watcher
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Actor, Call, Empty, Role, left_s

SCHEDULES_MAX: Final = 100
"""All must fit into one response, and each has series in /metrics."""
USER_SCHEDULES_MAX: Final = 25
"""So that no user can shut the others out. It does not apply to admins."""
WRITERS_MAX: Final = 16
SPEC_BYTES_MAX: Final = JOB_BYTES_MAX // 4


class ScheduleService:
    """Serves the RPCs on schedules."""

    def __init__(self, node: NodeContext, *, datasets: DatasetService) -> None:
        self._node = node
        self._datasets = datasets
        self._records = ScheduleRecords(node.files, node.machine)
        self._launcher = Launcher(node, self._records, datasets)
        self._watcher = Watcher(node, self._records, self._launcher)
        self._adding = asyncio.Lock()  # a new schedule is counted with the others
        node.server.register(api.ADD_SCHEDULE, self._add)
        node.server.register(api.SCHEDULES, self._list)
        node.server.register(api.RUN_SCHEDULE, self._run)
        node.server.register(api.PAUSE_SCHEDULE, self._pause)
        node.server.register(api.RESUME_SCHEDULE, self._resume)
        node.server.register(api.ACCEPT_SCHEDULE, self._accept)
        node.server.register(api.REMOVE_SCHEDULE, self._remove)

    def start(self, tasks: Tasks) -> None:
        tasks.begin(self._watcher.run(), "schedules")

    def overview(self) -> list[ScheduleInfo]:
        """The schedules of all users, as this node knows them. It needs no quorum."""
        return [views.info_of(self._node.machine, schedule) for _, schedule in sorted(self._watcher.schedules.items())]

    async def owners(self) -> dict[str, str]:
        """By schedule, at least as new as this node's state machine."""
        return {schedule.name: schedule.settings.owner for schedule in await self._records.all()}

    async def running_as(self, user: str) -> list[Settings]:
        return [schedule.settings for schedule in await self._records.all() if schedule.settings.runs_as == user]

    async def transfer(self, call: Call[Any], name: str, owner: str, to: str) -> str:
        """The caller is `owner` or an admin. Only an admin can lend it the rights of `to`. Returns
        what is left to do."""

        async def transferred(old: Settings) -> Settings:
            if old.owner not in (owner, to):
                raise Conflict(f"schedule {name} has passed to {old.owner} meanwhile")
            new = replace(old, owner=to)
            if not call.actor.may(Role.ADMIN):
                await self._check_room(present_actor(self._node.machine.roster, to))
            else:
                with suppress(PermissionDenied):  # reported below
                    new = await self._run_as(new, present_actor(self._node.machine.roster, to))
            return new

        while (settings := await transferred(old := (await self._find(name, call)).settings)) != old:
            if old.owner == to:
                await self._put(settings, "accept", call)
                continue
            await self._node.cluster.propose(
                Transfer(((SCHEDULE, name),), owner, to), actor=call.actor, timeout_s=left_s(call)
            )
            with suppress(Conflict):  # another call has changed it meanwhile
                await self._records.put_settings(settings)
                break
        if settings.runs_as == to:
            return ""
        return (
            f"{name} runs as {settings.runs_as} until {to} has its locations and runs `idunno schedule accept {name}`"
        )

    async def _add(self, call: Call[AddSchedule]) -> ScheduleInfo:
        spec = call.request.spec
        _check_spec(spec, self._node.now_ms())
        async with self._adding:
            while True:
                await self._node.cluster.read(left_s(call))
                if await self._records.find(spec.name) is not None:
                    return await self._change(call, spec.name, "change", partial(self._changed, spec, call.actor))
                if await self._put(await self._new(spec, call.actor), "add", call):
                    return views.info_of(self._node.machine, await self._find(spec.name, call))

    async def _check_room(self, owner: Actor) -> None:
        if list((await self.owners()).values()).count(owner.name) >= USER_SCHEDULES_MAX and not owner.may(Role.ADMIN):
            raise Exhausted(
                f"{owner.name} has {USER_SCHEDULES_MAX} schedules, which is the limit: `idunno schedule rm NAME`"
            )

    async def _new(self, spec: ScheduleSpec, actor: Actor) -> Settings:
        spec = replace(spec, dataset=await self._datasets.check(actor, spec.dataset))
        if len(self._records.names()) >= SCHEDULES_MAX:
            raise Exhausted(f"the cluster has {SCHEDULES_MAX} schedules, which is the limit: `idunno schedule rm NAME`")
        await self._check_room(actor)
        return Settings(
            spec=spec,
            owner=actor.name,
            runs_as=actor.name,
            model_owners=self._model_owners(spec),
            cluster=self._node.machine.roster.cluster,
            created_ms=self._node.now_ms(),
            after_ms=self._node.now_ms(),
        )

    async def _changed(self, spec: ScheduleSpec, actor: Actor, old: Settings) -> Settings:
        spec = replace(spec, dataset=await self._datasets.check(actor, spec.dataset))
        if spec == old.spec:
            return old
        settings = await self._run_as(replace(old, spec=spec), actor)
        if spec.dataset.output != old.spec.dataset.output:
            settings = replace(settings, earlier_writers=())
        if spec.dataset.model != old.spec.dataset.model:
            settings = replace(settings, model_owners=self._model_owners(spec))
        if (spec.cron, spec.time_zone) != (old.spec.cron, old.spec.time_zone):
            settings = replace(settings, after_ms=self._node.now_ms())
        return settings

    async def _run_as(self, old: Settings, actor: Actor) -> Settings:
        """Raises PermissionDenied unless the actor has its locations."""
        if old.runs_as == actor.name:
            return old
        await self._datasets.check(actor, old.spec.dataset)
        writers = [user for user in (*old.earlier_writers, old.runs_as) if user != actor.name]
        return replace(old, runs_as=actor.name, earlier_writers=tuple(writers[-WRITERS_MAX:]))

    async def _list(self, call: Call[Empty]) -> ScheduleList:
        await self._node.cluster.read(left_s(call))
        infos = [views.info_of(self._node.machine, schedule, call.actor) for schedule in await self._records.all()]
        own = [info.name for info in infos if info.owner == call.actor.name]
        return ScheduleList([info for info in infos if info.is_visible_to(call.actor)], own)

    async def _run(self, call: Call[RunSchedule]) -> Empty:
        job = check_label("job", call.request.job)
        found = await self._find(call.request.name, call)
        name, owner = found.name, found.settings.owner

        async def admit(schedule: Schedule) -> None:
            self._check_owner(call.actor, schedule)
            if (user := schedule.settings.runs_as) != call.actor.name and not call.actor.may(Role.ADMIN):
                raise PermissionDenied(f"schedule {name} runs as {user}: first `idunno schedule accept {name}`")
            await record_change(self._node.cluster, call, "schedule.run", name, f"job {job}", schedule.settings.owner)

        async def here(timeout_s: float) -> Empty:
            if (refusal := await self._launcher.run_now(name, job, admit)) is not None:
                await record_change(self._node.cluster, call, "schedule.run", name, f"did not start: job {job}", owner)
                raise refusal
            return Empty()

        return await self._node.cluster.respond_at_leader(api.RUN_SCHEDULE, call, here)

    async def _pause(self, call: Call[ByName]) -> ScheduleInfo:
        async def paused(old: Settings) -> Settings:
            return replace(old, paused=True)

        # Whoever lends it rights can stop that, also after a transfer.
        return await self._change(call, call.request.name, "pause", paused, or_its_user=True)

    async def _resume(self, call: Call[ByName]) -> ScheduleInfo:
        async def resumed(old: Settings) -> Settings:
            if not old.paused and not views.why_paused(self._node.machine, old):
                return old
            # After a restore, an admin resumes the schedules of all users.
            new = old if call.actor.may(Role.ADMIN) else await self._run_as(old, call.actor)
            cluster, owners = self._node.machine.roster.cluster, self._model_owners(old.spec)
            return replace(new, paused=False, cluster=cluster, model_owners=owners, after_ms=self._node.now_ms())

        return await self._change(call, call.request.name, "resume", resumed)

    async def _accept(self, call: Call[ByName]) -> ScheduleInfo:
        return await self._change(call, call.request.name, "accept", partial(self._run_as, actor=call.actor))

    async def _remove(self, call: Call[ByName]) -> Empty:
        schedule = await self._find(call.request.name, call)
        await record_change(self._node.cluster, call, "schedule.remove", schedule.name, owner=schedule.settings.owner)
        await self._records.remove(schedule.name)
        return Empty()

    async def _change(
        self,
        call: Call[Any],
        name: str,
        verb: str,
        change: Callable[[Settings], Awaitable[Settings]],
        *,
        or_its_user: bool = False,
    ) -> ScheduleInfo:
        while True:
            schedule = await self._find(name, call, or_its_user=or_its_user)
            settings = await change(schedule.settings)
            if settings == schedule.settings or await self._put(settings, verb, call):
                return views.info_of(self._node.machine, replace(schedule, settings=settings))

    async def _put(self, settings: Settings, verb: str, call: Call[Any]) -> bool:
        """False: another call has changed them meanwhile."""
        spec = settings.spec
        detail = f"{spec.dataset.model} at {spec.cron}, as {settings.runs_as}"
        await record_change(self._node.cluster, call, f"schedule.{verb}", spec.name, detail, settings.owner)
        with suppress(Conflict):
            await self._records.put_settings(settings)
            return True
        return False

    async def _find(self, name: str, call: Call[Any], *, or_its_user: bool = False) -> Schedule:
        await self._node.cluster.read(left_s(call))
        schedule = await self._records.get(check_label("schedule", name))
        if not (or_its_user and schedule.settings.runs_as == call.actor.name):
            self._check_owner(call.actor, schedule)
        return schedule

    def _check_owner(self, actor: Actor, schedule: Schedule) -> None:
        owner = schedule.settings.owner
        if not self._node.machine.shares.allows(actor, SCHEDULE, schedule.name, owner):
            raise PermissionDenied(f"schedule {schedule.name} belongs to {owner}: use another name, or ask an admin")

    def _model_owners(self, spec: ScheduleSpec) -> list[str]:
        return code_owners(self._node.machine, spec.dataset.model, in_job=True)


def _check_spec(spec: ScheduleSpec, now_ms: int) -> None:
    check_label("schedule", spec.name)
    next_due_ms(spec.cron, spec.time_zone, now_ms)
    if spec.dataset.dry_run:
        raise InvalidArgument("a schedule cannot be a dry run: try its options with `idunno infer --dry-run`")
    if (size := len(msgspec.json.encode(spec))) > SPEC_BYTES_MAX:
        raise InvalidArgument(f"the options of the schedule have {size} bytes: shorten them to {SPEC_BYTES_MAX}")
