"""The RPCs of schedules. Any node changes their settings, and the leader runs them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import Conflict, Exhausted, InvalidArgument, PermissionDenied
from idunno.base.ids import NodeId, check_label
from idunno.base.tasks import Tasks
from idunno.coordinator.applier import Applier
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.state_machine.length_limits import JOB_BYTES_MAX
from idunno.features.schedules import api
from idunno.features.schedules.api import AddSchedule, ByName, RunSchedule, ScheduleInfo, ScheduleList, ScheduleSpec
from idunno.features.schedules.core.cron import next_due_ms
from idunno.features.schedules.service import views
from idunno.features.schedules.service.launcher import Datasets, Launcher
from idunno.features.schedules.service.records import Schedule, ScheduleRecords, Settings
from idunno.features.schedules.service.watcher import Watcher
from idunno.wire.calls import Actor, Call, Empty, Registrar, Role, left_s
from idunno.worker.storage.stored_files import Files

log = logging.getLogger("idunno.node")

SCHEDULES_MAX: Final = 100
"""All must fit into one response, and each has series in /metrics."""
USER_SCHEDULES_MAX: Final = 25
"""So that no user can shut the others out. It does not apply to admins."""
SPEC_BYTES_MAX: Final = JOB_BYTES_MAX // 4


class ScheduleService:
    """`now_ms`: the cluster's time."""

    def __init__(
        self,
        me: NodeId,
        coordinator: Coordinator,
        applier: Applier,
        server: Registrar,
        *,
        files: Files,
        now_ms: Callable[[], int],
        datasets: Datasets,
    ) -> None:
        self._cluster = coordinator
        self._machine = coordinator.machine
        self._now_ms = now_ms
        self._datasets = datasets
        self._records = ScheduleRecords(files, coordinator.machine)
        self._launcher = Launcher(me, coordinator, self._records, datasets, now_ms)
        self._watcher = Watcher(coordinator, applier, self._records, self._launcher, now_ms)
        self._adding = asyncio.Lock()  # a new schedule is counted with the others
        self._tasks = Tasks()
        server.register(api.ADD_SCHEDULE, self._add)
        server.register(api.SCHEDULES, self._list)
        server.register(api.RUN_SCHEDULE, self._run)
        server.register(api.PAUSE_SCHEDULE, self._pause)
        server.register(api.RESUME_SCHEDULE, self._resume)
        server.register(api.REMOVE_SCHEDULE, self._remove)

    def start(self) -> None:
        self._tasks.begin(self._watcher.run(), "schedules")

    async def stop(self) -> None:
        await self._tasks.end()

    def overview(self) -> list[ScheduleInfo]:
        """The schedules of all users, as this node knows them. It needs no quorum."""
        return [views.info_of(self._machine, schedule) for _, schedule in sorted(self._watcher.schedules.items())]

    async def _add(self, call: Call[AddSchedule]) -> ScheduleInfo:
        spec = call.request.spec
        _check_spec(spec, self._now_ms())
        async with self._adding:
            while True:
                await self._cluster.read(left_s(call))
                old = await self._records.find(spec.name)
                settings = await (self._new(spec, call.actor) if old is None else self._changed(old, spec, call.actor))
                if (old is not None and settings == old.settings) or await self._put(settings, "added", call.actor):
                    return views.info_of(self._machine, await self._find(spec.name, call.actor, left_s(call)))

    async def _new(self, spec: ScheduleSpec, actor: Actor) -> Settings:
        spec = replace(spec, dataset=await self._datasets.check(actor, spec.dataset))
        owners = [schedule.settings.owner for schedule in await self._records.all()]
        if len(owners) >= SCHEDULES_MAX:
            raise Exhausted(f"the cluster has {SCHEDULES_MAX} schedules, which is the limit: `idunno schedule rm NAME`")
        if owners.count(actor.name) >= USER_SCHEDULES_MAX and not actor.may(Role.ADMIN):
            raise Exhausted(f"you have {USER_SCHEDULES_MAX} schedules, which is the limit: `idunno schedule rm NAME`")
        return Settings(
            spec=spec,
            owner=actor.name,
            model_owner=self._model_owner(spec),
            cluster=self._machine.roster.cluster,
            created_ms=self._now_ms(),
            after_ms=self._now_ms(),
        )

    async def _changed(self, schedule: Schedule, spec: ScheduleSpec, actor: Actor) -> Settings:
        _check_owner(actor, schedule)
        old = schedule.settings
        dataset = await self._datasets.check(views.owner_of(self._machine, old), spec.dataset)
        settings = replace(old, spec=replace(spec, dataset=dataset))
        if dataset.model != old.spec.dataset.model:
            settings = replace(settings, model_owner=self._model_owner(settings.spec))
        if (spec.cron, spec.time_zone) != (old.spec.cron, old.spec.time_zone):
            settings = replace(settings, after_ms=self._now_ms())
        return settings

    async def _list(self, call: Call[Empty]) -> ScheduleList:
        await self._cluster.read(left_s(call))
        infos = [views.info_of(self._machine, schedule) for schedule in await self._records.all()]
        own = [info for info in infos if info.owner == call.actor.name]
        return ScheduleList(infos if call.actor.may(Role.ADMIN) else own, [info.name for info in own])

    async def _run(self, call: Call[RunSchedule]) -> Empty:
        job = check_label("job", call.request.job)
        # Looked up here too, because a leader of an earlier release does not know the call.
        name = (await self._find(call.request.name, call.actor, left_s(call))).name

        async def here(timeout_s: float) -> Empty:
            await self._launcher.run_now(name, job, partial(_check_owner, call.actor))
            return Empty()

        return await self._cluster.respond_at_leader(api.RUN_SCHEDULE, call, here)

    async def _pause(self, call: Call[ByName]) -> ScheduleInfo:
        return await self._change(call, "paused", lambda old: replace(old, paused=True))

    async def _resume(self, call: Call[ByName]) -> ScheduleInfo:
        def resumed(old: Settings) -> Settings:
            cluster = self._machine.roster.cluster
            new = replace(old, paused=False, cluster=cluster, model_owner=self._model_owner(old.spec))
            return old if new == old else replace(new, after_ms=self._now_ms())

        return await self._change(call, "resumed", resumed)

    async def _remove(self, call: Call[ByName]) -> Empty:
        name = (await self._find(call.request.name, call.actor, left_s(call))).name
        await self._records.remove(name)
        log.info("schedule changed", extra={"schedule": name, "change": "removed", "by": call.actor.name})
        return Empty()

    async def _change(self, call: Call[ByName], what: str, change: Callable[[Settings], Settings]) -> ScheduleInfo:
        while True:
            schedule = await self._find(call.request.name, call.actor, left_s(call))
            settings = change(schedule.settings)
            if settings == schedule.settings or await self._put(settings, what, call.actor):
                return views.info_of(self._machine, replace(schedule, settings=settings))

    async def _put(self, settings: Settings, what: str, actor: Actor) -> bool:
        """False: another call has changed them meanwhile."""
        with suppress(Conflict):
            await self._records.put_settings(settings)
            log.info("schedule changed", extra={"schedule": settings.spec.name, "change": what, "by": actor.name})
            return True
        return False

    async def _find(self, name: str, actor: Actor, timeout_s: float) -> Schedule:
        await self._cluster.read(timeout_s)
        schedule = await self._records.get(check_label("schedule", name))
        _check_owner(actor, schedule)
        return schedule

    def _model_owner(self, spec: ScheduleSpec) -> str:
        return self._machine.registry.get(spec.dataset.model).owner


def _check_spec(spec: ScheduleSpec, now_ms: int) -> None:
    check_label("schedule", spec.name)
    next_due_ms(spec.cron, spec.time_zone, now_ms)
    if spec.dataset.dry_run:
        raise InvalidArgument("a schedule cannot be a dry run: try its options with `idunno infer --dry-run`")
    if (size := len(msgspec.json.encode(spec))) > SPEC_BYTES_MAX:
        raise InvalidArgument(f"the options of the schedule have {size} bytes: shorten them to {SPEC_BYTES_MAX}")


def _check_owner(actor: Actor, schedule: Schedule) -> None:
    owner = schedule.settings.owner
    if owner != actor.name and not actor.may(Role.ADMIN):
        raise PermissionDenied(f"schedule {schedule.name} belongs to {owner}: use another name, or ask an admin")
