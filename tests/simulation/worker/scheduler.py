"""A scheduler with one worker. It repeats each deploy and task until that has succeeded."""

from __future__ import annotations

import asyncio
import itertools
from dataclasses import dataclass

from idunno.base.tasks import is_set_within
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.scheduler.core.common.messages import Assignment, Kept, Lease, Poll, PollResponse, TaskDone, WorkerReport
from idunno.wire.calls import Empty
from tests.simulation.worker.apps import now_s

POLL_S = 4.0
"""Shorter than the worker asks for, so that there are more polls to check."""
LATENCY_S = 0.002
LEND_AGAIN_S = 2.0


@dataclass
class Task:
    name: str  # of its app
    rows: int
    version: int = 0  # of its last lease
    attempts: int = 0
    lent_s: float = -LEND_AGAIN_S


class Scheduler:
    """A CallScheduler. `watcher` is as for a Process."""

    def __init__(self, apps, files, watcher):
        self._apps, self._watcher = apps, watcher
        self._blocks = files.add(b"weights")
        self.ready = set()  # the versions that the worker has reported
        self.tasks = {}  # the open ones, by number
        self._numbers, self._mark, self._news = itertools.count(), 1, asyncio.Event()

    def files_of(self, app):
        return [ModelFile("weights", f".idunno/models/{app.name}/weights", 1, 7, self._blocks)]

    def announce(self):
        """The apps have changed."""
        self._mark += 1
        self._news.set()

    def add_task(self, app, rows):
        self.tasks[next(self._numbers)] = Task(app.name, rows)
        self._news.set()

    def promote(self, app):
        self._withdraw(app, app.serving)
        app.earlier.append(app.serving)
        app.serving, app.pending = app.pending, 0

    def abort(self, app):
        self._withdraw(app, app.pending)
        app.pending = 0

    def undeploy(self, app):
        self.abort(app)
        self._withdraw(app, app.serving)
        app.serving, app.keep, app.earlier = 0, 0, []
        self.tasks = {number: task for number, task in self.tasks.items() if task.name != app.name}

    async def __call__(self, method, request, body=b"", *, timeout_s):
        if isinstance(request, Poll):
            return await self._poll(request)
        await asyncio.sleep(LATENCY_S)
        if isinstance(request, WorkerReport):
            self._on_report(self._apps[request.model], request.version, request.error)
        elif isinstance(request, TaskDone):
            self.tasks.pop(request.task, None)
        return Empty()

    def _withdraw(self, app, version):
        self.ready.discard((app.name, version))
        self._watcher.on_withdrawn((app.name, version))
        self.announce()

    def _on_report(self, app, version, error):
        if version not in app.versions or (not error and (app.name, version) in self.ready):
            return
        self._watcher.trace(f"{app.name} v{version} is reported: {error or 'ready'}")
        app.touched_s = app.ordered_s = now_s()
        if not error:
            self.ready.add((app.name, version))
            if version == app.pending and not app.is_canary:
                self.promote(app)
        elif version in app.broken:
            self.abort(app)
        else:
            self._withdraw(app, version)  # and it is assigned again
        self.announce()

    async def _poll(self, poll):
        self._watcher.on_poll(poll)
        await asyncio.sleep(LATENCY_S)
        self._news.clear()
        if poll.assignments_seen == self._mark and not self._due_tasks(poll):
            await is_set_within(self._news, min(POLL_S, poll.wait_s))
        apps = self._apps.values()
        assignments = None
        if poll.assignments_seen != self._mark:
            assignments = [self._assignment(app, version) for app in apps for version in app.versions]
        keep = [Kept(app.name, app.serving, app.keep) for app in apps if app.keep]
        leases = [self._lease(number) for number in self._due_tasks(poll)]
        return PollResponse(1, leases, self._mark, assignments, keep=keep)

    def _assignment(self, app, version):
        is_ready, is_pending = (app.name, version) in self.ready, version == app.pending
        return Assignment(
            app.name,
            version,
            app.runtime,
            self.files_of(app),
            is_untried=is_pending and not is_ready,
            is_reported=is_ready,
            has_one_process=app.has_state,
            has_settings=True,
            has_volume=app.has_volume,
            sleep_after_s=app.sleep_after_s,
            replaces=app.serving if is_pending and not app.is_canary else 0,
        )

    def _due_tasks(self, poll):
        held = {one.task for one in poll.held}
        due = [
            number
            for number, task in self.tasks.items()
            if number not in held
            and now_s() >= task.lent_s + LEND_AGAIN_S
            and (task.name, self._apps[task.name].serving) in poll.ready
        ]
        return due[: poll.free]

    def _lease(self, number):
        task = self.tasks[number]
        app = self._apps[task.name]
        task.version, task.attempts, task.lent_s = app.serving, task.attempts + 1, now_s()
        app.touched_s = now_s()
        self._watcher.on_asked((app.name, app.serving))
        blocks = list(self._blocks)
        return Lease("job", number, task.attempts, app.name, app.serving, 0, task.rows, "npy", 7, blocks, "input", 1)
