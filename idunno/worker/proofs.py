# Finds out which versions this node can set up (docs/internals/decisions/0085).
#
# Rule 1: After a start, the node proves each version that it could be given, one at a time.
# Rule 2: A failed version is retried even if the scheduler has enough workers without this one.
from __future__ import annotations

import asyncio
from typing import Final

from idunno.base import tasks
from idunno.base.errors import IdunnoError, ModelFailed
from idunno.base.ids import NodeId
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.fitting import nodes_for
from idunno.coordinator.state_machine.schema.commands import Assign
from idunno.coordinator.state_machine.schema.records import NEVER_SERVED, ModelRecord, WorkerRecord, deployer_of
from idunno.models.timeouts import LOAD_S
from idunno.scheduler.core.placement.assignments import assignment_of
from idunno.scheduler.state.unconfined import is_trusted, runs_code
from idunno.wire.calls import Actor, Role
from idunno.worker.agent import REPORT_S, Agent
from idunno.worker.core.model_memory import Key
from idunno.worker.hosting.loads import SetupFailure

CHECK_S: Final = 0.25
IDLE_CHECK_S: Final = 5.0
RETRY_MS: Final = 45_000  # longer than the scheduler's pause, so that only one of them retries


class Proofs:
    def __init__(self, me: NodeId, cluster: Log, agent: Agent) -> None:
        self._me, self._cluster, self._machine = me, cluster, cluster.machine
        self.agent, self._loader = agent, agent.loader
        self._unproved: set[Key] | None = None

    def failures(self) -> dict[Key, SetupFailure]:
        return {key: failure for key, failure in self._loader.failures.items() if self._wanted(key)}

    def unproved(self) -> list[Key] | None:
        """The versions that have neither loaded nor failed yet. None: they are not known yet."""
        return None if self._unproved is None else sorted(self._unproved - self._loader.failures.keys())

    async def check_for_ever(self) -> None:
        while self._unproved is None:
            try:
                versions = (await self._cluster.read(REPORT_S)).registry.all_versions()
                self._unproved = {key for one in versions if self._wanted(key := (one.model, one.version))}
            except IdunnoError:  # there is no leader yet, which the status reports
                await asyncio.sleep(CHECK_S)
        while True:
            for model in [one for one in self._loader.restarts if self._machine.registry.find(one) is None]:
                del self._loader.restarts[model]
            due = [key for key, one in self._loader.failures.items() if self._loader.now_ms() >= one.last_ms + RETRY_MS]
            for key in (*(self.unproved() or ()), *due):
                try:
                    if await self._prove(key):
                        self._loader.failures.pop(key, None)
                        self._unproved.discard(key)
                except IdunnoError as error:
                    self._loader.record_failure(key, str(error))
            await asyncio.sleep(tasks.until_beat_s(CHECK_S if self.unproved() else IDLE_CHECK_S))

    async def restart(self, key: Key) -> None:
        """Replace the version's processes, or set it up again. Raises IdunnoError."""
        if (host := self.agent.host(*key)) is not None and host.is_serving:
            await host.restart()
            return
        await self._assign(key, "a user has restarted the model")
        while (worker := self._worker(key)) is not None:
            if worker.state == "failed":
                raise ModelFailed(worker.error)
            if worker.state == "ready" and (host := self.agent.host(*key)) is not None and host.is_serving:
                await host.wake(LOAD_S)
                return
            await asyncio.sleep(CHECK_S)

    async def _prove(self, key: Key) -> bool:
        """False: the outcome is still open. Raises IdunnoError."""
        if (record := self._wanted(key)) is None:
            return True
        if (host := self.agent.host(*key)) is not None:
            return await host.prove()
        if (worker := self._worker(key)) is not None and worker.state != "failed":
            return False  # its assignment is on the way
        if worker is not None:  # the failure may be from before the start
            self._loader.record_failure(key, self._loader.failures.get(key, worker).error)
        host = self.agent.new_host(assignment_of(record))
        trial = asyncio.create_task(host.try_out(), name=f"try model {key[0]}")
        try:
            while not trial.done() and self.agent.host(*key) is None:  # that host would wait for the trial
                await asyncio.wait([trial], timeout=CHECK_S)
        finally:
            await tasks.end(trial)
            await host.close()
        if trial.cancelled():
            return False
        trial.result()
        if worker is not None:
            await self._assign(key, "it can set the version up again")
        return True

    async def _assign(self, key: Key, why: str) -> None:
        await self._cluster.propose(Assign(*key, self._me, why), actor=Actor(self._me, Role.NODE), timeout_s=REPORT_S)
        await self._cluster.read(REPORT_S)

    def _worker(self, key: Key) -> WorkerRecord | None:
        record = self._machine.registry.version(*key)
        return next((one for one in record.workers if one.node == self._me), None) if record else None

    def _wanted(self, key: Key) -> ModelRecord | None:
        """The version, if it has served, gets requests, and may run on this node."""
        record, roster, code = self._machine.registry.version(*key), self._machine.roster, self.agent.code
        if record is None or record.denied or record not in self._machine.requested_versions(key[0]):
            return None
        is_admins = is_trusted(roster, deployer_of(record))
        is_excluded = (
            (record.before == NEVER_SERVED and record.state != "deployed")
            or record.is_upstream  # only some nodes may have its key
            or (code.unconfined and runs_code(record.runtime) and not is_admins)
            or (record.access.ports and code.network_for not in (("all", "admins") if is_admins else ("all",)))
            or all(one.node != self._me for one in nodes_for(roster, record.needs, record.files))
        )
        return None if is_excluded else record
