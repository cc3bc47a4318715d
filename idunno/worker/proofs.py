# Finds out which versions this node can set up (decision 84).
#
# Rule 1: After a start, the node proves each version that it could be given, one at a time.
# Rule 2: A failed version is retried even if the scheduler has enough workers without this one.
# Rule 3: What is loaded for a proof is called too (health/first_calls.py).
from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from idunno.base import tasks
from idunno.base.errors import IdunnoError, ModelFailed
from idunno.base.ids import NodeId
from idunno.base.version import VERSION
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.fitting import nodes_for
from idunno.coordinator.state_machine.reservations import may_be_worker
from idunno.coordinator.state_machine.schema.commands import Assign
from idunno.coordinator.state_machine.schema.records import (
    NEVER_SERVED,
    ModelRecord,
    WorkerRecord,
    deployer_of,
    ports_of,
)
from idunno.models.hosted.web import WEB
from idunno.models.timeouts import LOAD_S
from idunno.scheduler.core.placement.assignments import assignment_of
from idunno.scheduler.state.unconfined import is_trusted, runs_code
from idunno.wire.calls import Actor, Role
from idunno.worker.agent import Agent
from idunno.worker.core.model_memory import Key
from idunno.worker.health.first_calls import FirstCalls, RecordsOf
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.loads import SetupFailure
from idunno.worker.hosting.model_code import LacksPython
from idunno.worker.scheduler_calls import REPORT_S
from idunno.worker.trial_host import TrialHost

CHECK_S: Final = 0.25  # while a user or an upgrade waits for the outcome
IDLE_CHECK_S: Final = 5.0  # with RETRY_MS, still less than a minute
RETRY_MS: Final = 45_000  # longer than the scheduler's pause, so that only one of them retries
EXTRA_LOADS_MAX: Final = 20  # of versions with sources that would else share a load; there may be thousands


class Proofs:
    """The check of this node's versions, and its results."""

    def __init__(self, me: NodeId, cluster: Log, agent: Agent, records_of: RecordsOf) -> None:
        self._me, self._cluster, self._machine = me, cluster, cluster.machine
        self.agent, self._loader = agent, agent.loader
        self._unproved: set[Key] | None = None
        self._calls = FirstCalls(records_of)
        self._with_own_load: set[Key] = set()

    def failures(self) -> dict[Key, SetupFailure]:
        """The versions that this node cannot set up, and should. Each stays listed during its
        retries."""
        failures = self._calls.failures | self._loader.failures
        wanted = ((key, failure, record) for key, failure in failures.items() if (record := self._wanted(key)))
        return {key: failure for key, failure, record in wanted if not (failure.lacks_python and self._is_safe(record))}

    def _awaits_upgrade(self, record: ModelRecord) -> bool:
        """Whether its volume's holder has yet to get its Python and lent packages. No node can take
        over from that one, so the others try them before its turn."""
        holder = self._machine.holder_of(record.model)
        node = None if holder is None else self._machine.roster.find(holder)
        return node is not None and node.software != VERSION and not record.needs.container

    def _is_safe(self, record: ModelRecord) -> bool:
        """Whether another node serves it that will not lose its Python by an upgrade."""
        roster = self._machine.roster
        ready = {one.node for one in record.workers if one.state == "ready"} - {self._me}
        return any(roster.node(node).software == VERSION for node in ready.intersection(roster.present_nodes()))

    def uncalled(self) -> list[Key]:
        """The versions that have passed lately without a call."""
        return [key for key in self._calls.uncalled() if self._is_uncalled(key)]

    def unproved(self) -> list[Key] | None:
        """The versions that have neither loaded nor failed yet. None: they are not known yet."""
        return None if self._unproved is None else sorted(self._unproved - self._loader.failures.keys())

    async def check_for_ever(self) -> None:
        self._unproved = await self._read_wanted()
        while True:
            self._forget_undeployed()
            for key in (*(self.unproved() or ()), *self._due_retries()):
                try:
                    if await self._prove(key):
                        self._loader.failures.pop(key, None)
                        self._unproved.discard(key)
                except IdunnoError as error:
                    self._loader.record_failure(key, str(error), lacks_python=isinstance(error, LacksPython))
            await asyncio.sleep(tasks.until_beat_s(CHECK_S if self.unproved() else IDLE_CHECK_S))

    async def restart(self, key: Key) -> None:
        """Replace the version's processes, or set it up again. Raises IdunnoError."""
        if (host := self.agent.host(*key)) is not None and host.is_serving:
            await host.restart()
            if key in self._calls.failures:
                await self._prove(key)
            return
        await self._assign(key, "a user has restarted the model")
        while (worker := self._worker(key)) is not None:
            if worker.state == "failed":
                raise ModelFailed(worker.error)
            host = self.agent.host(*key)
            if worker.state == "ready" and host is not None and host.is_serving:
                signature = host.timed_signature
                await host.wake(max(LOAD_S, signature.load_timeout_s if signature else 0))
                return
            await asyncio.sleep(CHECK_S)

    async def _read_wanted(self) -> set[Key]:
        """The versions to prove, once this node has caught up."""
        while True:
            try:
                machine = await self._cluster.read(REPORT_S)
            except IdunnoError:  # there is no leader yet, which the status reports
                await asyncio.sleep(CHECK_S)
                continue
            keys = ((one.model, one.version) for one in machine.registry.all_versions())
            return {key for key in keys if self._wanted(key)}

    def _forget_undeployed(self) -> None:
        for model in list(self._loader.restarts):
            if self._machine.registry.find(model) is None:
                del self._loader.restarts[model]
        self._loader.ends.keep_only(lambda model: self._machine.registry.find(model) is not None)

    def _due_retries(self) -> list[Key]:
        now_ms = self._loader.now_ms()
        failures = self._calls.failures | self._loader.failures
        return [key for key, failure in failures.items() if now_ms >= failure.last_ms + RETRY_MS]

    async def _prove(self, key: Key) -> bool:
        """Check the version once. False: the outcome is still open. Raises IdunnoError."""
        if (record := self._wanted(key)) is None:
            self._calls.failures.pop(key, None)
            return True
        if (host := self.agent.host(*key)) is not None:
            return await self._prove_hosted(record, host)
        worker = self._worker(key)
        if record.needs.gpus:  # a trial has no GPUs, so only the scheduler retries it
            if worker is not None and worker.state == "failed":
                self._loader.record_failure(key, worker.error)
            return False
        if worker is None:
            return await self._try(record, was_worker=False)
        if worker.state != "failed":
            return False  # its assignment is on the way
        if key not in self._loader.failures:  # it failed before the start
            self._loader.record_failure(key, worker.error)
        has_passed = await self._try(record, was_worker=True)
        if has_passed:
            await self._assign(key, "it can set the version up again")
        return has_passed

    async def _prove_hosted(self, record: ModelRecord, host: ModelHost) -> bool:
        if not await host.prove(must_load=self._must_load(record)):
            return False
        self._calls.skip(host.key)  # unless a call follows
        if host.state == "ready" and host.processes.idle:
            process = host.processes.idle[-1]
            with host.processes.taken(process), self._loader.holding(host.key):
                await self._calls.call(record, process.runner, host.timed_signature)
        return True

    def _is_uncalled(self, key: Key) -> bool:
        """One that may sleep is never woken for a call, so there is nothing to tell."""
        record = self._machine.registry.version(*key)
        if record is None or record.configured.sleep_after:
            return False
        return self._wanted(key) is not None and not self._has_passed_path(key)

    def _has_passed_path(self, key: Key) -> bool:
        """Each load of a web app calls its health path, also one that comes after the proof."""
        host = self.agent.host(*key)
        if host is None or host.state != "ready":
            return False
        return host.assignment.runtime == WEB and bool(host.restarts.settings.health)

    def _must_load(self, record: ModelRecord) -> bool:
        """Whether it needs a process for its call, even if it is known to load."""
        key = record.model, record.version
        if record.configured.sleep_after:
            return key in self._calls.failures
        has_sources = runs_code(record.runtime) and any(file.path.endswith(".py") for file in record.files)
        if has_sources and len(self._with_own_load) < EXTRA_LOADS_MAX:
            self._with_own_load.add(key)
        return key in self._with_own_load or key in self._calls.failures

    async def _try(self, record: ModelRecord, *, was_worker: bool) -> bool:
        """Run a trial. False: the version was assigned here meanwhile. Raises IdunnoError."""
        host = self.agent.new_host(TrialHost, assignment_of(record))
        self._calls.skip(host.key)  # unless a call follows
        run = host.run(partial(self._calls.call, record), was_worker=was_worker, must_load=self._must_load(record))
        trial = asyncio.create_task(run, name=f"try model {record.model}")
        try:
            while not trial.done() and self.agent.host(*host.key) is None:  # that host would wait for the trial
                await asyncio.wait([trial], timeout=CHECK_S)
        finally:
            await tasks.end(trial)
            await host.close()
        if trial.cancelled():
            return False
        trial.result()
        return True

    async def _assign(self, key: Key, why: str) -> None:
        """Make this node a worker of the version again, and wait until it has applied that."""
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
        gets_ports = code.network_support.takes(is_container=bool(record.needs.container), is_admin=is_admins)
        is_excluded = (
            (record.before == NEVER_SERVED and record.state != "deployed")
            or (self._machine.holder_of(record.model) not in (None, self._me) and not self._awaits_upgrade(record))
            or not may_be_worker(self._machine, *key, self._me)
            or record.is_upstream  # only some nodes may have its key
            or (code.unconfined and runs_code(record.runtime) and not is_admins)
            or (ports_of(record) and not gets_ports)
            or all(one.node != self._me for one in nodes_for(roster, record))
        )
        return None if is_excluded else record
