"""The checks of a worker, made from outside. Each `fail` names one."""

from __future__ import annotations

import asyncio
import math

from idunno.scheduler.core.placement.load_costs import MEMORY_BASE
from tests.simulation.worker.apps import MB, now_s
from tests.simulation.worker.truth import Truth

SETTLE_S = 0.1
"""A poll is judged only if no process changes so close to it."""
NOTICE_S = 30.0
"""The time in which a worker must notice growth or idleness."""
PROMPT_S = 12.0
"""The time in which it must begin a load that fits."""
BACKOFF_S = 65.0
"""How long it may wait after a crash or a failed load."""
RESIDENCY_S = 65.0
"""How long after a load it may still be making room for that."""
SAMPLING_S = 10.0
"""How much of a process's activity it may miss."""


class Checks(Truth):
    """The watcher of the processes and the scheduler."""

    def __init__(self, apps, config):
        super().__init__(apps, config)
        self.poll = None  # the last one
        self._lacking_since_s = {}

    # -- at each load and stop ---------------------------------------------------------------------

    def on_load(self, process):
        app = process.app
        others = [one for one in self.counted() if one is not process]
        if app.has_volume and any(one.app is app for one in others):
            self.fail("a volume has one writer", f"{process} starts beside another")
        if not process.is_standby:
            self._check_memory_of_load(process, others)
            self._check_reason_of_load(process)
        # A withdrawn version finishes its tasks and ends, even after a rollback to it.
        has_withdrawn_sibling = any(one.is_withdrawn for one in self.of(process.key, "serving"))
        process.is_withdrawn = has_withdrawn_sibling or process.key[1] not in app.versions
        self.history[process.key].append(process)

    def _check_memory_of_load(self, process, others):
        app, earlier = process.app, self.history[process.key]
        if app.has_volume or any(now_s() - one.changed_s < BACKOFF_S for one in earlier if not one.alive):
            return  # its memory may have been reserved long ago
        need = app.size if any(one.loaded_s < math.inf and not one.is_standby for one in earlier) else MEMORY_BASE
        held = sum(one.app.size for one in others if one.loaded_s < math.inf)
        leaving = sum(one.app.size for one in others if one.loaded_s < math.inf and one.state == "stopping")
        if held - leaving + need <= self.limit < held + need:
            self.fail("memory is held until the exit", f"{process} gets the memory of one that still stops")

    def _check_reason_of_load(self, process):
        app, key = process.app, process.key
        if not app.sleep_after_s or app.keep or key[1] not in app.versions or self.is_awaited(app, key):
            return
        last = self.last_ended(key)
        slept_s = last.stopped_s - 1 if last else 0.0
        if app.touched_s < slept_s and not any(one is not process for one in self.of(key, "loading", "serving")):
            self.fail("a sleeper stays asleep", f"nothing has asked for {process}")

    def judge_stop(self, process):
        """Why the process may stop serving now."""
        app, version = process.app, process.key[1]
        if self.is_ordered_to_stop(process):
            return "order"
        if process.must_yield_volume or (app.is_replaced(version) and (app.has_volume or self.is_short())):
            return "replaced"
        if len(self.of(process.key, "serving")) > 1:
            return "surplus"
        obstacle = self._obstacle_to_sleep(process)
        if not obstacle:
            return "sleep"
        if not self.is_short():
            check = "only an idle app sleeps" if app.sleep_after_s else "a last process stays"
            self.fail(check, f"{process} is stopped with memory to spare, although {obstacle}")
        elif app.has_state:
            self._check_loss_of_state(process)
        return "memory"

    def _obstacle_to_sleep(self, process):
        app = process.app
        if now_s() < process.work_ends_s:
            return "it has open work"
        if process.files:
            return "it has unsaved files"
        if now_s() < app.ordered_s + 1 and (app.sleep_after_s or app.earlier_sleep_after_s):
            return ""  # the worker may have decided just before that command
        if app.keep and process.key[1] == app.serving:
            return "it is kept"
        if not app.sleep_after_s:
            return "it has no setting to sleep"
        active_s = max(process.last_request_s, process.task_ends_s, process.computes_until_s)
        is_idle = now_s() >= active_s + app.sleep_after_s - SAMPLING_S
        return "" if is_idle else f"it was active until {active_s:.2f}"

    def _check_loss_of_state(self, process):
        staying = [one for one in self.counted() if not self._is_less_harm(one)]
        first_loads = self.first_loads()
        if sum(one.app.need for one in staying) + sum(app.need for app in first_loads) <= self.limit:
            self.fail("state is lost last", f"{process} is stopped, although less harm would make room")
        others = [one for one in self.counted() if one is not process]
        is_for_load = first_loads or any(now_s() < one.loaded_s + RESIDENCY_S for one in others)
        if not is_for_load and not (self.config.memory_is_strict and others):
            self.fail("growth alone ends no state", f"{process} is stopped, although nobody waits for a load")

    def _is_less_harm(self, process):
        if process.state != "serving":
            return process.state == "stopping"
        is_idle = now_s() > max(process.work_ends_s, process.last_request_s) + 2 and now_s() > process.loaded_s + 2
        return process.app.is_replaced(process.key[1]) or (is_idle and not process.app.has_state)

    def on_cut(self, process):
        is_ordered = self.is_ordered_to_stop(process) or process.end in ("order", "replaced")
        if not (is_ordered or process.must_yield_volume or self.is_short()):
            self.fail("no optional stop cuts work", f"{process} has work until {process.work_ends_s:.2f}")

    def on_woken(self, key):
        if not self.of(key, "serving"):
            self.fail("wake gives a process", f"wake has returned, but no process of {key} takes requests")

    # -- at each poll ------------------------------------------------------------------------------

    def on_poll(self, poll):
        self.poll = poll
        asyncio.get_running_loop().call_later(SETTLE_S, self._check_poll, poll)

    def _check_poll(self, poll):
        if self.is_ending or poll is not self.poll or now_s() < self.changed_s + 2 * SETTLE_S:
            return
        held = sum(one.app.size for one in self.counted() if one.loaded_s < math.inf)
        grown = sum(one.steady_bytes(now_s() - NOTICE_S) for one in self.counted() if one.state == "serving")
        for check, used in ("memory is held until the exit", held), ("growth is counted", grown):
            if poll.room > max(0, self.limit - used):
                self.fail(check, f"a poll offers {poll.room // MB} MB, but {used // MB} MB are in use")
        counts = {(one.model, one.version): one.processes for one in poll.loaded if not one.is_gone}
        for key in poll.ready:
            serving = [one for one in self.of(key, "serving") if not one.is_withdrawn]
            living = [one for one in self.living if one.key == key]  # a standby may be about to serve
            if not len(serving) <= counts.get(key, 0) <= len(living):
                self.fail("polls count the processes", f"a poll has {counts.get(key, 0)} of {key}")

    # -- every few seconds -------------------------------------------------------------------------

    def check_progress(self):
        lacking = {}
        for app in self.apps.values():
            key = (app.name, app.serving)
            if self.poll is None or key not in self.poll.ready:
                continue
            if check := self._lack(app, key):
                lacking[check, key] = self._lacking_since_s.get((check, key), now_s())
                if now_s() > lacking[check, key] + PROMPT_S:
                    self.fail(check, f"{key} has lacked a process since {lacking[check, key]:.2f}")
            if now_s() > max(self.changed_s, app.ordered_s) + 1:
                self._check_sleeper(app, key)
        self._lacking_since_s = lacking

    def _lack(self, app, key):
        """The check that fails if the version goes on without a further load; "": none."""
        serving, last = self.of(key, "serving"), self.last_ended(key)
        if len(serving) < max(app.keep, key in self.asked):
            check = "a load that fits begins at once"
        elif not serving and app.has_state and last and last.end == "replaced" and not last.is_withdrawn:
            check = "" if app.pending or app.sleep_after_s else "a replaced version returns"
        else:
            return ""
        is_changing = any(one.app is app and one.state in ("loading", "stopping") for one in self.living)
        troubles = (one for one in self.history[key] if one.end in ("crash", "failed load"))
        may_back_off = any(now_s() < one.changed_s + BACKOFF_S for one in troubles)
        return "" if is_changing or may_back_off or (app.has_volume and app.pending) or self.is_short() else check

    def _check_sleeper(self, app, key):
        sleeper = next((one for one in self.poll.sleepers if (one.model, one.version) == key), None)
        if (sleeper is not None) != bool(app.sleep_after_s):
            self.fail("polls tell who sleeps", f"{key} sleeps after {app.sleep_after_s} s, and polls say {sleeper}")
        if not app.sleep_after_s:
            return
        running = self.of(key, "loading", "serving")
        is_idle = bool(running) and now_s() > self._idle_since_s(app, running) + app.sleep_after_s + NOTICE_S
        has_files = any(one.files for one in running)
        if is_idle and not has_files:
            self.fail("an idle app sleeps", f"{key} has been idle since {self._idle_since_s(app, running):.2f}")
        if sleeper is None:
            return
        is_asleep = not (running or self.of(key, "stopping") or app.keep or self.is_awaited(app, key))
        is_wrong = bool(running) if sleeper.is_asleep else is_asleep
        lacks_time = bool(self.of(key, "serving")) and not sleeper.wake_ms
        if is_wrong or lacks_time or (is_idle and has_files and not sleeper.obstacle):
            self.fail("polls tell who sleeps", f"polls say {sleeper}")

    def _idle_since_s(self, app, running):
        if app.keep or app.pending or app.open_restarts or self.has_tasks(app):  # a task may wait for a core
            return math.inf
        own = [max(one.loaded_s, one.work_ends_s, one.computes_until_s, one.request_s) for one in running]
        ended = [one.changed_s if not one.alive else math.inf for one in self.history[running[0].key] if one.end]
        return max(app.touched_s, *own, *ended)

    # -- at the end --------------------------------------------------------------------------------

    def check_at_rest(self, usage):
        """Nothing has happened for a long time. `usage`: the agent's `model_usage()`."""
        counted = self.counted()
        used = sum(one.steady_bytes(now_s() - NOTICE_S) for one in counted if one.state == "serving")
        all_have_state = all(one.app.has_state for one in counted)
        may_exceed = len(counted) == 1 or (all_have_state and not self.config.memory_is_strict)
        if used > self.limit and not may_exceed:
            self.fail("memory returns below its limit", f"{used // MB} MB are in use")
        for process in counted:
            app, key = process.app, process.key
            allowed = 0 if key[1] not in app.versions else max(1, app.keep if key[1] == app.serving else 0)
            if len(self.of(key, "serving")) > allowed or now_s() > process.stopped_s + BACKOFF_S:
                self.fail("no process is leaked", f"{process} is not needed")
            failed_loads = (one for one in self.history[key] if one.end and one.loaded_s == math.inf)
            has_failed = any(one.revision == app.revision for one in failed_loads)
            if process.revision != app.revision and not has_failed:
                self.fail("settings take effect", f"{process} has revision {process.revision}, not {app.revision}")
        for app in self.apps.values():
            size = sum(one.steady_bytes(now_s()) for one in self.living if one.app is app)
            reported = usage[app.name].memory_bytes if app.name in usage else 0
            if not math.isclose(reported, size, rel_tol=0.2):
                self.fail("usage is reported", f"{app.name} has {size // MB} MB, not {reported // MB} MB")

    def check_after_stop(self):
        if self.living:
            self.fail("no process is leaked", f"{self.living[0]} outlives the agent")
