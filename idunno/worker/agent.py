# The worker of a node. It polls the scheduler for work, hosts models and runs tasks.
#
# Rule 1: the scheduler is the node that leads the coordinator. A report is repeated until the
#         scheduler accepts it or declares it void (`drop`), so reports are idempotent. A response
#         with a lower term than the highest one seen is ignored.
# Rule 2: a poll lists every task that this worker holds, so a new scheduler learns of them. A task
#         that it does not list counts as never leased. That is how a worker gives a task back
#         without a result: no attempt is counted.
# Rule 3: at most `slots` tasks compute. Others may wait with their inputs fetched, or be storing
#         their outputs (core/task_stock.py).
# Rule 4: a worker takes no tasks for BACKOFF_S after its own disk or cache has failed. Otherwise it
#         would fail all tasks faster than healthy workers can do them.
# Rule 5: polls offer all models that serve, loaded or not, because their tasks load them
#         (hosting/host.py). They also report which are loaded, so that the scheduler can prefer
#         them.
# Rule 6: an open poll that offers no slots is cancelled when one becomes free. Leases that are lost
#         with its response are returned by rule 2.
# Rule 7: a poll lists all models, and so may its response. When thousands change one after another,
#         as at a restart, such polls are spaced out, or the time would grow with their square.
from __future__ import annotations

import asyncio
import logging
import math
import random
from collections import deque
from collections.abc import Callable, Container, Sequence
from itertools import takewhile
from typing import Final

import msgspec

from idunno.base.disk import Disk
from idunno.base.errors import IdunnoError, NotReady, StaleTerm
from idunno.base.ids import NodeId, Term
from idunno.base.tasks import Tasks, abandon, begin
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.ipc.start_slots import WaitForIdle, no_wait
from idunno.models.hosted.devices import Gpu
from idunno.models.hosted.needs import UNREPORTED, Resources
from idunno.models.hosted.web import WEB
from idunno.scheduler.core.common.messages import (
    DEMAND,
    MODEL_FILES,
    POLL,
    AskFiles,
    Assignment,
    Demand,
    Demands,
    Lease,
    Poll,
    PollResponse,
)
from idunno.sdfs.client.file_client import FileClient
from idunno.worker.closing import cancel_tasks, close_host
from idunno.worker.core.cores import Cores
from idunno.worker.core.idle_models import IdleModels
from idunno.worker.core.model_memory import ModelMemory
from idunno.worker.core.task_stock import HELD_PER_SLOT
from idunno.worker.core.task_times import TASKS_KEPT, TaskTimes
from idunno.worker.datasets.inspector import Directors
from idunno.worker.datasets.run import Runs
from idunno.worker.demand_sender import DemandSender
from idunno.worker.gpus.host import GpuHost
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.keeper import Keeper
from idunno.worker.hosting.loads import ROOM_S, ModelLoader
from idunno.worker.hosting.model_code import ModelCode
from idunno.worker.hosting.replays import PrepareReplay
from idunno.worker.hosting.restarts import SettingsSource
from idunno.worker.hosting.setup import SetupSources
from idunno.worker.hosting.sleep import SleepWatch
from idunno.worker.hosting.unloader import Unloader
from idunno.worker.model_reports import ModelReports
from idunno.worker.processes.runner import RunnerFactory
from idunno.worker.processes.warm_runners import WarmRunners
from idunno.worker.scheduler_calls import CallScheduler, Retries
from idunno.worker.storage.cache import BYTES_MAX, Cache
from idunno.worker.storage.quick_loads import QuickLoads
from idunno.worker.storage.scratch import Scratch
from idunno.worker.tasks.offer import Offer
from idunno.worker.tasks.slots import Slots
from idunno.worker.tasks.state import TaskContext
from idunno.worker.tasks.task import Task
from idunno.worker.threads.tuner import ThreadTuner

log = logging.getLogger("idunno.worker")

POLL_S: Final = 10.0
"""Duration of a long poll: cheap, but short enough for the scheduler to notice a hung worker."""
BUSY_POLL_S: Final = 2.0
"""POLL_S while the worker has tasks, so that the scheduler can detect stragglers."""
POLL_MARGIN_S: Final = 5.0
"""Extra time for the response to a poll to arrive."""
DEMAND_S: Final = 2.0
"""Timeout for sending demand statistics: older ones are useless."""
LAST_POLL_S: Final = 1.0
"""Timeout of the last poll: the whole node has 10 s to stop. Without that poll the scheduler finds
out a little later."""
BACKOFF_S: Final = 10.0
"""How long a worker takes no tasks after a local failure: long enough for other workers to get a
task's remaining attempts, short enough for a user who has just freed space."""
FILE_LISTS_MAX: Final = 4
"""Concurrent requests for a model's file list: a response may be 1 MiB, and the scheduler has many
workers."""
SPACING_S: Final = 0.01
"""The least time between two polls about changed models, for each full hundred of models."""
TEMPORARY: Final = "tmp"
UNLIMITED: Final = 1 << 62
"""The memory limit in bytes when none is configured."""


class WorkerConfig(msgspec.Struct, frozen=True, kw_only=True):
    slots: int = 1
    """Tasks that compute at once."""
    threads: int = 1
    """Threads per process; 0: as measured (core/cores.py)."""
    cache_bytes: int = BYTES_MAX
    memory_bytes: int = UNLIMITED
    """The limit for all model processes together."""
    memory_is_strict: bool = False
    """Whether a model that needs more is refused. Otherwise it is loaded alone."""
    idle_models: int = 12
    """How many idle models that load quickly stay loaded (core/idle_models.py)."""
    task_limit_s: float = 300.0
    warm_runner: bool = True
    gpus: tuple[Gpu, ...] = ()
    resources: Resources = UNREPORTED


class Agent:
    """`start` once, then `stop`. `files` is the node's FileClient; `spawn` makes model processes
    (ChildFactory)."""

    def __init__(
        self,
        me: NodeId,
        boot: int,
        call_scheduler: CallScheduler,
        files: FileClient,
        disk: Disk,
        spawn: RunnerFactory,
        *,
        rng: random.Random,
        config: WorkerConfig | None = None,
        available_memory: Callable[[], int] = lambda: UNLIMITED,
        code: ModelCode | None = None,
        mismatched: Callable[[], list[str]] = list,
        may_end: Callable[[tuple[str, int]], bool] = lambda key: True,
        on_call: Callable[[], Container[str]] = frozenset,
        prepare_replay: PrepareReplay | None = None,
        settings: SettingsSource | None = None,
        runs: Runs | None = None,
        wait_for_idle: WaitForIdle = no_wait,
    ) -> None:
        self._settings = settings or SettingsSource()
        self._me, self._boot, self._call, self._disk = me, boot, call_scheduler, disk
        self._retries = Retries(call_scheduler, rng)
        self._config, self._prepare_replay = config or WorkerConfig(), prepare_replay
        self._files, self.code, self._mismatched = files, code or ModelCode(), mismatched
        self._cache = Cache(disk, files, bytes_max=self._config.cache_bytes)
        self.drop_inputs = self._cache.drop_inputs
        self._warm_runners = WarmRunners(spawn, is_on=self._config.warm_runner, wait_for_idle=wait_for_idle)
        limit, is_strict = self._config.memory_bytes, self._config.memory_is_strict
        memory = ModelMemory(limit, strict=is_strict, gpus=self._config.gpus, targets=self._settings.targets)
        self._quick_loads = QuickLoads(disk)
        idle = IdleModels(memory, self._config.idle_models, on_call)
        self.loader = ModelLoader(memory, available_memory, idle, self._quick_loads)
        self.model_usage = self.loader.usage
        self.process_ends, self.lost_states = self.loader.ends.of, self.loader.ends.lost_states
        self.context = TaskContext(
            me=me,
            boot=boot,
            cache=self._cache,
            files=files,
            disk=disk,
            slots=Slots(self._config.slots, self._is_leaving),
            slot_count=self._config.slots,
            all_tasks=lambda: (work.state for work in self._running.values()),
            stores=asyncio.Semaphore(HELD_PER_SLOT * self._config.slots),
            task_limit_s=self._config.task_limit_s,
            scratch=Scratch(disk, TEMPORARY),
            directors=Directors(spawn, self._config.slots),
            runs=runs,
            host=lambda key: self._hosts.get(key),
            call_with_retries=self._retries.call,
            on_computed=self._on_slot_freed,
            back_off=self._back_off,
        )
        self._hosts: dict[tuple[str, int], ModelHost] = {}
        self.background = Tasks()  # they use the hosts, so they end first
        self._sleep = SleepWatch(self._hosts, self.loader, may_end, self.background)
        self._keeper = Keeper(self._hosts, self.loader, self._sleep)
        self._unloader = Unloader(self._hosts, self.loader, self._warm_runners, may_end)
        self._demand = DemandSender(lambda demands: self._call(DEMAND, Demands(me, demands), timeout_s=DEMAND_S))
        self._file_lists = asyncio.Semaphore(FILE_LISTS_MAX)
        self._models_changed, self._spaced_until_s = False, 0.0
        self._running: dict[tuple[str, int], Task] = {}
        self._history: deque[TaskTimes] = deque(maxlen=TASKS_KEPT)
        self._offer = Offer(self._running.values(), self._hosts, slots=self._config.slots, threads=self._config.threads)
        self._reports = ModelReports(me, self._retries, self._drop_failed)
        self._closing: set[asyncio.Task[None]] = set()
        self._term, self._assignments_mark = Term(0), 0
        self._poll_again = asyncio.Event()
        self.loader.on_sleeper_changed = self._poll_again.set
        self._resume_timer: asyncio.TimerHandle | None = None  # set while rule 4 holds
        self._stopping = False
        self.takes_apps = True  # a stopping node must not take over those of others that stop
        self._cores = Cores(self._config.slots, self._config.threads)
        self.thread_tuner = ThreadTuner(self._hosts, self.loader, self._cores, self.background)

    # -- what the node calls -----------------------------------------------------------------------

    async def start(self) -> None:
        """Raises DiskFailed."""
        await self._cache.open()
        await self.context.scratch.open()
        await self._quick_loads.open()
        self._unloader.start()
        self.background.begin(self._keeper.check_for_ever(), "keeper of models")
        self.background.begin(self.thread_tuner.check_for_ever(), "threads of apps")
        self.background.begin(self._poll_for_ever(), "worker poll")

    async def stop(self, grace_s: float) -> None:
        """Stop taking tasks, wait `grace_s` for running ones, return the rest, and end all
        processes."""
        self._stopping = True
        if self._resume_timer is not None:
            self._resume_timer.cancel()
        await asyncio.gather(self.background.end(), self._unloader.close(), self._close_hosts(grace_s))
        await self._demand.close()
        await self._reports.close()
        if self._closing:
            await asyncio.wait(self._closing)
        await self.context.directors.stop()
        await self.loader.close()
        await self._warm_runners.close()
        await self._quick_loads.close()
        await self._cache.close()

    async def _close_hosts(self, grace_s: float) -> None:
        works = {work.task: work.models for work in self._running.values() if work.task is not None}
        left = (await asyncio.wait(works, timeout=grace_s))[1] if works else set()
        apps = {key for key, host in self._hosts.items() if self._is_app(host.assignment)}
        await cancel_tasks([task for task in works if apps.isdisjoint(works[task])])
        closes = [close_host(host, [task for task in works if key in works[task]]) for key, host in self._hosts.items()]
        await asyncio.gather(*closes, *([self._return_tasks()] if left else []))

    def _is_app(self, assignment: Assignment) -> bool:
        return assignment.runtime == WEB or self._settings.volumes.is_needed((assignment.model, assignment.version))

    async def _return_tasks(self) -> None:
        """Send a last poll that lists no tasks, so that no attempt is counted for them (rule 2)."""
        try:
            poll = Poll(self._me, self._boot, 0, [], [], self._assignments_mark, 0.0)
            await self._call(POLL, poll, timeout_s=LAST_POLL_S)
        except IdunnoError as error:
            log.info("tasks not given back", extra={"error": str(error)})

    def leader_changed(self) -> None:
        """There is a new leader, so calls in backoff are retried at once."""
        self._retries.leader_changed()
        self._poll_again.set()

    def set_gpus(self, gpus: tuple[Gpu, ...]) -> None:
        """The node has found more GPUs. `gpus` includes the earlier ones."""
        resources = msgspec.structs.replace(self._config.resources, devices=tuple(gpu.device for gpu in gpus))
        self._config = msgspec.structs.replace(self._config, gpus=gpus, resources=resources)
        self.loader.memory.gpus = gpus

    def on_call_changed(self) -> None:
        """`on_call` may name other models now."""
        self._unloader.on_call_changed()

    async def wake(self, model: str, version: int, timeout_s: float = ROOM_S) -> None:
        """Load the model if it is asleep, for online requests. Raises NotReady."""
        host = self._hosts.get((model, version))
        if host is None and not self._term:
            raise NotReady("it has just started, and has not received its model assignments yet")
        if host is None:
            raise NotReady(f"model {model} version {version} is not held here")
        await host.wake(timeout_s)

    def host(self, model: str, version: int) -> ModelHost | None:
        return self._hosts.get((model, version))

    def progress(self, model: str, version: int) -> str:
        """What this worker does to set the version up; "": nothing to report."""
        host = self._hosts.get((model, version))
        return "" if host is None else host.setup.progress

    def report_demand(self, demands: list[Demand]) -> None:
        """Forward the request counts of this node's gateway to the scheduler."""

        def with_limit(demand: Demand) -> Demand:
            host = self._hosts.get((demand.model, demand.version))
            return demand if host is None else msgspec.structs.replace(demand, processes_max=host.processes_max)

        self.thread_tuner.count(demands)
        self._demand.submit([with_limit(demand) for demand in demands])

    def task_times(self, since_s: float = -math.inf) -> list[TaskTimes]:
        """The times of recent tasks that ended after `since_s`, oldest first, then running ones."""
        ended = list(takewhile(lambda times: times.ended_s > since_s, reversed(self._history)))
        return [*reversed(ended), *(work.times for work in self._running.values())]

    # -- polling -----------------------------------------------------------------------------------

    async def _poll_for_ever(self) -> None:
        tries = 0
        while True:
            try:
                await self._space_out()
                response = await self._poll()
                if response is not None:
                    self._apply(response)
            except IdunnoError as error:
                log.debug("poll failed", extra={"error": str(error)})
                await self._retries.back_off(tries)
                tries += 1
                continue
            tries = 0

    async def _space_out(self) -> None:
        if self._models_changed:
            clock = asyncio.get_running_loop().time
            if clock() < self._spaced_until_s:
                await asyncio.sleep(self._spaced_until_s - clock())
            self._models_changed, self._spaced_until_s = False, clock() + len(self._hosts) // 100 * SPACING_S

    @property
    def _accepts_tasks(self) -> bool:
        return not self._stopping and self._resume_timer is None

    def _is_leaving(self, key: tuple[str, int]) -> bool:
        host, memory = self._hosts.get(key), self.loader.memory.models.get(key)
        return host is not None and memory is not None and (memory.draining or host.restarts.is_replacing)

    def _cost_us(self, lease: Lease) -> int:
        host = self._hosts.get((lease.model, lease.model_version))
        return host.cost.task_us(lease.last - lease.first) if host and not (lease.is_dataset or lease.pipeline) else 0

    async def _poll(self) -> PollResponse | None:
        """The scheduler's response, or None if the poll was cut short to report a change."""
        self._poll_again.clear()
        self._offer.renew(accepts_tasks=self._accepts_tasks)
        self.context.slots.shares.on_poll()
        ready = [host.key for host in self._hosts.values() if host.is_serving]
        held = [work.held_with_times for work in self._running.values()]
        request = Poll(
            self._me,
            self._boot,
            self._offer.free,
            ready,
            held,
            self._assignments_mark,
            BUSY_POLL_S if self._running else POLL_S,
            self.loader.take_report(),
            self._config.memory_bytes,
            self.loader.room(),
            unconfined=self.code.unconfined,
            network_for=self.code.network_support.sandboxed,
            has_relay=self.code.network_support.has_relay,
            kept=self._keeper.kept,
            mismatched=self._mismatched(),
            restarts=dict(self.loader.restarts),
            has_spare=self._accepts_tasks and self._offer.has_spare(),
            full_models=self._offer.full_models,
            replicas=[one for host in self._hosts.values() if isinstance(host, GpuHost) for one in host.reports()],
            sleepers=self._sleep.reports(),
            lacks_python=[key for key, failure in self.loader.failures.items() if failure.lacks_python],
        )
        call = asyncio.create_task(self._call(POLL, request, timeout_s=POLL_S + POLL_MARGIN_S))
        news = asyncio.create_task(self._poll_again.wait())
        try:
            await asyncio.wait([call, news], return_when=asyncio.FIRST_COMPLETED)
            return await call if call.done() else None
        finally:
            # A persistent error shows in the next poll.
            await abandon(call, news)

    def _on_slot_freed(self) -> None:
        if not self._poll_again.is_set() and self._offer.is_outdated(accepts_tasks=self._accepts_tasks):
            self._poll_again.set()

    def _back_off(self) -> None:
        if self._resume_timer is not None:
            self._resume_timer.cancel()
        self._resume_timer = asyncio.get_running_loop().call_later(BACKOFF_S, self._resume)
        self._poll_again.set()

    def _resume(self) -> None:
        self._resume_timer = None
        self._on_slot_freed()

    def _apply(self, response: PollResponse) -> None:
        """Raises StaleTerm for the response of a deposed scheduler."""
        if response.term < self._term:
            raise StaleTerm(f"the response has term {response.term}, but term {self._term} was seen")
        if response.term > self._term:
            self._term, self._assignments_mark = Term(response.term), 0
        if response.assignments is not None:
            self._assignments_mark, self._models_changed = response.assignments_mark, True
            self._assign(response.assignments)
        self._keeper.keep(response.keep)
        self.context.slots.shares.on_response(response.shares)
        for held in response.drop:
            work = self._running.get((held.job, held.task))
            if work is not None and work.held.attempt == held.attempt:
                self._drop(work, "the scheduler dropped it")
        for lease in response.leases:
            self._begin(lease)

    # -- tasks -------------------------------------------------------------------------------------

    def _begin(self, lease: Lease) -> None:
        key = (lease.job, lease.task)
        known = self._running.get(key)
        if known is not None:
            if known.held.attempt >= lease.attempt:
                return  # the same lease came twice
            self._drop(known, f"attempt {lease.attempt} replaces it")
        cost_us = self._cost_us(lease)
        if not self._offer.take(lease, cost_us):
            log.info("lease declined", extra={"job": lease.job, "task": lease.task, "held": len(self._running)})
            return
        work = Task(lease, self.context, cost_us)
        self._running[key] = work
        work.task = begin(work.run(), f"task {lease.job}/{lease.task}")
        work.task.add_done_callback(lambda task: self._on_task_done(work, task))

    def _on_task_done(self, work: Task, task: asyncio.Task[None]) -> None:
        key = (work.held.job, work.held.task)
        if self._running.get(key) is work:
            del self._running[key]
        work.times.running = False
        if task.cancelled() and (not work.times.stages or work.times.stages[-1][0] != "reporting"):
            work.times.error = work.times.error or "dropped"
        if work.times.stages:
            self._history.append(work.times)
        if work.given_back:
            self._poll_again.set()  # only the next poll tells the scheduler
        self._on_slot_freed()

    def _drop(self, work: Task, why: str) -> None:
        log.info("task dropped", extra={"job": work.held.job, "task": work.held.task, "why": why})
        del self._running[work.held.job, work.held.task]
        if work.task is not None:
            self._closing.add(work.task)
            work.task.add_done_callback(self._closing.discard)
            work.task.cancel()

    # -- models ------------------------------------------------------------------------------------

    def _assign(self, assignments: list[Assignment]) -> None:
        # After a restart with other labels or GPUs, the scheduler has yet to withdraw the rest.
        wanted = {(one.model, one.version): one for one in assignments if not one.needs.unmet(self._config.resources)}
        for key, host in list(self._hosts.items()):
            if key not in wanted:
                del self._hosts[key]
                self._close_host(host)
        for key, assignment in wanted.items():
            existing = self._hosts.get(key)
            if existing is None:
                if not self.takes_apps and self._is_app(assignment):
                    continue
                self._hosts[key] = self.new_host(GpuHost if assignment.needs.gpus else ModelHost, assignment)
                self._hosts[key].start()
            else:
                existing.update(assignment)
                # The scheduler may have missed the report, or assigned the model again.
                if not (assignment.is_reported and existing.is_serving):
                    self._report(existing)

    def new_host[H: ModelHost](self, host_class: type[H], assignment: Assignment) -> H:
        return host_class(
            assignment,
            self._cache,
            self._warm_runners,
            self.loader,
            cores=self._cores,
            local_path=self._disk.local_path,
            on_change=self._on_host_change,
            sources=SetupSources(self._files, self.code, self._files_of, self._prepare_replay),
            settings=self._settings,
        )

    async def _files_of(self, assignment: Assignment) -> Sequence[ModelFile]:
        """Raises NotFound when the model has another version by now, or no longer exists."""
        if assignment.files:
            return assignment.files
        async with self._file_lists:
            request = AskFiles(self._me, assignment.model, assignment.version)
            return (await self._retries.call(MODEL_FILES, request)).files

    def _on_host_change(self, host: ModelHost) -> None:
        if self._hosts.get(host.key) is host:
            self._models_changed = True
            self._poll_again.set()
            self._report(host)

    def _close_host(self, host: ModelHost) -> None:
        """Close the host after the tasks that run on it have ended."""

        async def close() -> None:
            works = [w.task for w in self._running.values() if w.task and host.key in w.models and w.state.needs_slot]
            if works:
                await asyncio.wait(works)
            await host.close()

        host.unassign()
        task = begin(close(), f"close model {host.assignment.model}")
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)

    def _report(self, host: ModelHost) -> None:
        if not self._stopping:
            self._reports.submit(host)

    def _drop_failed(self, host: ModelHost) -> None:
        if self._hosts.get(host.key) is host:
            # The scheduler may assign the model here again at once, if no other worker is left. So
            # ask again which models to hold.
            del self._hosts[host.key]
            self._close_host(host)
            self._assignments_mark = 0
            self._poll_again.set()
