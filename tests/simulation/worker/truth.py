"""What really runs on the worker, and what that may need. The checks compare the agent with it."""

from __future__ import annotations

from collections import defaultdict

from tests.simulation.worker.apps import now_s
from tests.simulation.worker.processes import Process

TRACE_LINES = 30
LEFTOVER_S = 60.0
"""How long after its withdrawal a version may still load, for work that was waiting for it."""


class Truth:
    """Its estimates of memory are upper bounds, so that no sound worker is blamed."""

    def __init__(self, apps, config):
        self.apps, self.config, self.limit = apps, config, config.memory_bytes
        self.scheduler = None  # it is made later, since it reports here
        self.living = []
        self.history = defaultdict(list)  # by version: its processes, as they began to load
        self.asked = set()  # the versions that a request or task has found without a process
        self._leftover_until_s = {}  # by withdrawn version
        self.is_ending = False  # the agent was told to stop
        self.changed_s = 0.0  # when any process last changed its state
        self.failures = {}  # by check: its first failure, with the trace up to it
        self._lines, self._pids = [], 0

    def trace(self, line):
        self._lines.append(f"{now_s():8.2f}  {line}")

    def fail(self, check, text):
        if check not in self.failures:
            living = ", ".join(f"{one} ({one.state})" for one in self.living if one.key)
            lines = [*self._lines[-TRACE_LINES:], f"{now_s():8.2f}  FAILED: {text}", f"living: {living}"]
            self.failures[check] = "\n".join(lines)

    async def spawn(self, spec=None):
        self._pids += 1
        self.living.append(Process(self._pids, self))
        return self.living[-1]

    def on_change(self, process, remark):
        self.changed_s = now_s()
        if process.key:
            self.trace(f"{process}: {process.state}" + f" ({remark})" * bool(remark) + ", standby" * process.is_standby)
        if process.state == "serving":
            self.asked.discard(process.key)
        if process.state == "gone":
            self.living.remove(process)

    def on_asked(self, key):
        if not self.of(key, "serving"):
            self.asked.add(key)

    def on_withdrawn(self, key):
        self._leftover_until_s[key] = now_s() + LEFTOVER_S
        for process in self.history.get(key, ()):
            process.is_withdrawn = True

    def counted(self):
        """The processes that need memory. A standby has only what is left over."""
        return [one for one in self.living if one.key and not one.is_standby]

    def of(self, key, *states):
        return [one for one in self.counted() if one.key == key and one.state in states]

    def versions(self):
        return [(app, (app.name, version)) for app in self.apps.values() for version in app.versions]

    def last_ended(self, key):
        """The process of the version that has stopped serving last; None: none has."""
        ended = [one for one in self.history[key] if one.end and not one.is_standby]
        return max(ended, key=lambda one: one.stopped_s, default=None)

    def is_ordered_to_stop(self, process):
        app, version = process.app, process.key[1]
        is_unwanted = self.is_ending or process.is_withdrawn or version not in app.versions
        is_outdated = process.revision != app.revision or app.open_restarts > 0
        return is_unwanted or is_outdated

    def has_tasks(self, app):
        return any(task.name == app.name for task in self.scheduler.tasks.values())

    def is_awaited(self, app, key):
        """Whether the worker has a reason to give the version a first process."""
        if key in self.asked or app.open_requests or app.open_restarts or key not in self.scheduler.ready:
            return True
        if self.has_tasks(app):
            return True
        last = self.last_ended(key)
        if last is not None and last.end == "replaced":
            return not app.is_replaced(key[1])
        return last is not None and last.end in ("crash", "failed load", "order")

    def first_loads(self):
        """The apps of the versions that wait for a first process."""
        empty = [(app, key) for app, key in self.versions() if not self.of(key, "loading", "serving")]
        return [app for app, key in empty if self.is_awaited(app, key)]

    def _leftover_loads(self):
        """The withdrawn versions that have no process for their last requests and tasks."""
        awaited = self.asked | {(task.name, task.version) for task in self.scheduler.tasks.values()}
        recent = (key for key, until_s in self._leftover_until_s.items() if key[1] and now_s() < until_s)
        return [key for key in recent if key in awaited and not self.of(key, "loading", "serving")]

    def is_short(self):
        """Whether all that runs and all that is asked for may not fit together."""
        demand = sum(one.app.need for one in self.counted()) + sum(app.need for app in self.first_loads())
        demand += sum(self.apps[name].need for name, _ in self._leftover_loads())
        for app in self.apps.values():
            running = self.of((app.name, app.serving), "loading", "serving")
            tasks = sum(task.name == app.name for task in self.scheduler.tasks.values())
            more = max(0, app.keep - len(running), min(tasks, self.config.slots) - len(running))
            is_restarting = any(one.app is app and self.is_ordered_to_stop(one) for one in self.counted())
            demand += app.need * (more + is_restarting)
        return demand > self.limit
