"""Handlers for the retention of jobs. Any node serves them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import islice
from typing import Final

from idunno.base.errors import PermissionDenied
from idunno.coordinator.ports import Cluster
from idunno.coordinator.state_machine.schema.retention_commands import RetainJob, RetainJobs
from idunno.coordinator.state_machine.state.ledger import FINISHED, JOBS_MAX
from idunno.scheduler.api.retention import (
    GET_RETENTION,
    OLD_JOBS,
    SET_RETENTION,
    GetRetention,
    JobRetention,
    ListOldJobs,
    OldJobs,
    PutRetention,
)
from idunno.scheduler.handlers.jobs import JOBS_SHOWN, visible
from idunno.wire.calls import Call, Registrar, Role, left_s

SLICE: Final = 2_000
"""Jobs looked at in one turn of the loop."""


class RetentionCalls:
    def __init__(self, cluster: Cluster, machine_ms: Callable[[], int]) -> None:
        self._cluster = cluster
        self._machine_ms = machine_ms

    def register(self, registrar: Registrar) -> None:
        registrar.register(GET_RETENTION, self.get)
        registrar.register(SET_RETENTION, self.set)
        registrar.register(OLD_JOBS, self.old_jobs)

    async def get(self, call: Call[GetRetention]) -> JobRetention:
        machine = await self._cluster.read(left_s(call))
        job = call.request.job
        return JobRetention(visible(machine, job, call.actor).kept_ms if job else machine.ledger.kept_ms)

    async def set(self, call: Call[PutRetention]) -> JobRetention:
        request = call.request
        command = RetainJob(request.job, request.kept_ms) if request.job else RetainJobs(request.kept_ms)
        await self._cluster.propose(command, actor=call.actor, request=request.request, timeout_s=left_s(call))
        return JobRetention(request.kept_ms)

    async def old_jobs(self, call: Call[ListOldJobs]) -> OldJobs:
        if call.request.all and not call.actor.may(Role.ADMIN):
            raise PermissionDenied("only admins may forget the jobs of all users: forget your own, or ask one")
        machine = await self._cluster.read(left_s(call))
        client = None if call.request.all else call.actor.name
        until_ms = self._machine_ms() - call.request.age_ms
        sizes: dict[str, int] = {}
        for at, name in enumerate(machine.ledger.newest(JOBS_MAX, client), 1):
            job = machine.ledger.find(name)
            if job is not None and job.state in FINISHED and job.finished_ms <= until_ms:
                sizes[name] = machine.namespace.usage.of_job(name)
            if at % SLICE == 0:
                await asyncio.sleep(0)
        return OldJobs(dict(islice(sizes.items(), JOBS_SHOWN)), len(sizes), sum(sizes.values()))
