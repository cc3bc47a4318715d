"""One world: a real agent, and the random events that its users cause."""

from __future__ import annotations

import asyncio
import logging
import random
import traceback
from contextlib import contextmanager, suppress

from idunno.base.errors import IdunnoError, NotReady
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks
from idunno.worker.agent import Agent, WorkerConfig
from idunno.worker.storage.signatures import StoredSignature
from tests.simulation.worker.apps import MB, now_s, random_app
from tests.simulation.worker.checks import Checks
from tests.simulation.worker.node import Packages, Settings
from tests.simulation.worker.processes import SPIKE_BYTES, signature_of
from tests.simulation.worker.scheduler import Scheduler
from tests.support.loops import run
from tests.support.memory_disk import MemoryDisk
from tests.support.worker import MemoryFiles

EVENTS = 80
PAUSE_S = 4.0
"""The mean time between two events."""
CATCH_UP_S = 1200.0
QUIET_S = 150.0
STOP_S = 300.0
CHECK_S = 3.0


def failures_of(seed):
    """The checks that fail in this world, each with its story."""
    return run(_play(seed), "virtual")


async def _play(seed):
    world = World(seed)
    with _failures_of_tasks(world.checks):
        await world.play()
    return {check: f"seed {seed}: {check}\n{world}\n{story}" for check, story in world.checks.failures.items()}


@contextmanager
def _failures_of_tasks(checks):
    def fail(message, error):
        checks.fail("no task fails", "".join([message, "\n", *(traceback.format_exception(error) if error else ())]))

    handler = logging.Handler(logging.CRITICAL)
    handler.emit = lambda record: fail(record.getMessage(), record.exc_info and record.exc_info[1])
    asyncio.get_running_loop().set_exception_handler(lambda _, about: fail(about["message"], about.get("exception")))
    logging.getLogger("idunno").addHandler(handler)
    try:
        yield
    finally:
        logging.getLogger("idunno").removeHandler(handler)


def _random_config(apps, rng):
    """Under a strict limit each app fits alone, since it would be refused otherwise."""
    limit, is_strict = 100_000 * MB, rng.random() < 0.5
    if rng.random() < 0.55:
        limit = int(sum(app.size for app in apps) * rng.uniform(0.7, 1.8))
        if is_strict:
            limit = max(limit, *(int(1.1 * (app.size + app.lazy + app.creep + SPIKE_BYTES)) for app in apps))
    return WorkerConfig(slots=3, memory_bytes=limit, memory_is_strict=is_strict, warm_runner=rng.random() < 0.5)


class World:
    def __init__(self, seed):
        rng = self._rng = random.Random(seed)
        self._apps = {name: random_app(name, rng) for name in "abcde"[: rng.randint(3, 5)]}
        self._config, self._has_sleep = _random_config(self._apps.values(), rng), rng.random() < 0.5
        self.checks, self._files = Checks(self._apps, self._config), MemoryFiles()
        self._scheduler = self.checks.scheduler = Scheduler(self._apps, self._files, self.checks)
        self._agent = Agent(
            NodeId("00000000000000aa"),
            1,
            self._scheduler,
            self._files,
            MemoryDisk(),
            self.checks.spawn,
            rng=random.Random(seed),
            config=self._config,
            code=Packages(),
            settings=Settings(self._apps),
        )
        self._users = Tasks()

    def __str__(self):
        lines = [f"limit: {self._config.memory_bytes // MB} MB" + ", strict" * self._config.memory_is_strict]
        for app in self._apps.values():
            kind = app.runtime + ", state" * app.has_state + ", volume" * app.has_volume
            sizes = f"{app.size // MB} MB + {app.lazy // MB} lazy + {app.creep // MB} gradual"
            lines.append(f"{app.name}: {kind}; {sizes}; loads in {app.load_s} s, shuts down in {app.shutdown_s} s")
        return "\n".join(lines)

    async def play(self):
        for app in self._apps.values():
            await self._deploy_before_start(app)
        await self._agent.start()
        self._users.begin(self._check_for_ever(), "checks")
        await self._cause_events(EVENTS)
        await self._come_to_rest()
        await self._cause_events(EVENTS // 10)  # so that the stop meets loads, stops and streams
        await self._stop()

    async def _deploy_before_start(self, app):
        """As on a node that restarts: the version has loaded before."""
        app.serving = app.newest = 1
        app.sleep_after_s = self._rng.choice([0, 30]) if self._has_sleep else 0
        await StoredSignature(self._files, app.name, 1, self._scheduler.files_of(app)).write(signature_of(app))
        self._scheduler.ready.add((app.name, 1))

    async def _check_for_ever(self):
        while True:
            await asyncio.sleep(CHECK_S)
            self.checks.check_progress()

    async def _cause_events(self, count):
        uses = {self._request: 8, self._stream: 5, self._job: 1.5, self._crash: 1, self._spike: 0.5, self._flake: 0.5}
        orders = {self._keep: 7, self._deploy: 4, self._undeploy: 0.3, self._configure: 1, self._restart: 1}
        usual = uses | orders | {self._set_sleep: 1.5 * self._has_sleep}
        # Some faults show only where one kind of event is frequent, or another is absent.
        weights = {event: weight * self._rng.choice([0.1, 1, 1, 3]) for event, weight in usual.items()}
        for _ in range(count):
            await asyncio.sleep(self._rng.expovariate(1 / PAUSE_S))
            app = self._rng.choice(list(self._apps.values()))
            event = self._rng.choices(list(weights), list(weights.values()))[0] if app.serving else self._deploy
            if (what := event(app)) is None:
                continue
            self.checks.trace(f"> {app.name}: {what}")
            app.touched_s = now_s()
            if event not in uses:
                app.ordered_s = now_s()
                self._scheduler.announce()

    async def _come_to_rest(self):
        deadline_s = now_s() + CATCH_UP_S
        while (unserved := self._unserved()) and now_s() < deadline_s:  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(CHECK_S)
        for check, what in unserved.items():
            self.checks.fail(check, f"still open: {what}")
        work_ends_s = max([now_s(), *(one.work_ends_s for one in self.checks.living)])
        await asyncio.sleep(work_ends_s - now_s() + QUIET_S)
        self.checks.check_at_rest(self._agent.model_usage())

    def _unserved(self):
        found = {
            "requests are served": [app.name for app in self._apps.values() if app.open_requests],
            "tasks are done": list(self._scheduler.tasks.values()),
            "deploys end": [key for _, key in self.checks.versions() if key not in self._scheduler.ready],
            "restarts end": [app.name for app in self._apps.values() if app.open_restarts],
        }
        return {check: what for check, what in found.items() if what}

    async def _stop(self):
        self.checks.trace("> the agent stops")
        self.checks.is_ending = True
        await self._users.end()
        stop = asyncio.create_task(self._agent.stop(5.0))
        if (await asyncio.wait([stop], timeout=STOP_S))[1]:
            self.checks.fail("the agent stops", f"it has not within {STOP_S:g} s")
            return
        stop.result()
        await asyncio.sleep(1)  # nor may a process start afterwards
        self.checks.check_after_stop()

    # -- events: each returns its line of the trace, or None if it does not apply ------------------

    def _request(self, app):
        compute_s, writes = self._rng.choice([0, 0, 0, 70]), self._rng.random() < 0.1
        self._users.begin(self._send(app, compute_s=compute_s, writes=writes), "request")
        return "request" + f", computes for {compute_s} s" * bool(compute_s) + ", writes a file" * writes

    def _stream(self, app):
        if app.runtime != "web":
            return None
        stream_s = self._rng.choice([20, 100, 200])
        self._users.begin(self._send(app, stream_s=stream_s), "stream")
        return f"stream of {stream_s} s"

    async def _send(self, app, **work):
        """As a gateway, for a client that tries until it is served."""
        prefers_canary = self._rng.random() < 0.5
        app.open_requests += 1
        while app.serving:
            has_canary = app.is_canary and (app.name, app.pending) in self._scheduler.ready
            key = (app.name, app.pending if has_canary and prefers_canary else app.serving)
            app.touched_s = now_s()
            if not self.checks.of(key, "serving"):
                self.checks.on_asked(key)
                with suppress(NotReady):
                    await self._agent.wake(*key, 30.0)
                    self.checks.on_woken(key)
            if serving := self.checks.of(key, "serving"):
                process = self._rng.choice(serving)
                process.serve(**work)
                self.checks.trace(f"{process} takes a {'stream' if 'stream_s' in work else 'request'}")
                break
            await asyncio.sleep(2.0)
        app.open_requests -= 1

    def _job(self, app):
        tasks, rows = self._rng.choice([(1, 2), (4, 5), (3, 15), (1, 80)])
        for _ in range(tasks):
            self._scheduler.add_task(app, rows)
        return f"job of {tasks} tasks of {rows} s"

    def _any_process(self, app):
        return self._rng.choice([one for one in self.checks.living if one.app is app] or [None])

    def _crash(self, app):
        if (process := self._any_process(app)) is None:
            return None
        process.crash()
        return f"{process} has crashed"

    def _spike(self, app):
        if (process := self._any_process(app)) is None:
            return None
        process.spike_ends_s = now_s() + self._rng.choice([1, 15])
        return f"{process} has a spike until {process.spike_ends_s:.2f}"

    def _flake(self, app):
        app.failing_loads = self._rng.choice([1, 1, 3])
        return f"the next {app.failing_loads} loads fail"

    def _keep(self, app):
        app.keep = self._rng.choice([0, 0, 1] if app.has_state or app.keep > 1 else [0, 2, 3])
        return f"keep {app.keep}"

    def _deploy(self, app):
        if app.pending:
            return self._end_rollout(app)
        if app.earlier and self._rng.random() < 0.3:
            app.pending, app.is_canary = app.earlier.pop(), False
            return f"rollback to v{app.pending}"
        app.newest += 1
        if not app.serving:
            app.serving = app.newest
            return f"first deploy, of v{app.serving}"
        app.pending, app.is_canary = app.newest, not app.has_volume and self._rng.random() < 0.25
        if is_broken := self._rng.random() < 0.2:
            app.broken.add(app.pending)
        return f"{'canary' if app.is_canary else 'deploy'} of v{app.pending}" + ", which is broken" * is_broken

    def _end_rollout(self, app):
        if (app.name, app.pending) in self._scheduler.ready and self._rng.random() < 0.5:
            self._scheduler.promote(app)
            return "the canary is promoted"
        self._scheduler.abort(app)
        return "the rollout is cancelled"

    def _undeploy(self, app):
        self._scheduler.undeploy(app)
        return "undeploy"

    def _configure(self, app):
        app.revision += 1
        for version in app.versions:
            if (host := self._agent.host(app.name, version)) is not None:
                host.restarts.check()
        return f"settings of revision {app.revision}"

    def _restart(self, app):
        async def restart():
            try:
                await host.restart()
            except IdunnoError as error:
                self.checks.trace(f"the restart of {app.name} has failed: {error}")
            finally:
                app.open_restarts -= 1

        host = self._agent.host(app.name, app.serving)
        if host is None or not host.is_serving:
            return None
        app.open_restarts += 1
        self._users.begin(restart(), "restart")
        return "restart"

    def _set_sleep(self, app):
        app.earlier_sleep_after_s, app.sleep_after_s = app.sleep_after_s, self._rng.choice([0, 20, 20, 60])
        return f"sleep after {app.sleep_after_s} s"
