"""A worker with four cores restarts a stateless app with other threads, and no other app."""

from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.models.signature import Signature
from idunno.scheduler.core.common.messages import Demand
from idunno.worker.processes.reasons import ONE_PROCESS
from idunno.worker.threads import policy, tuner
from tests.support.worker import assigned_models, until
from tests.unit.worker.hosting.support import NEED
from tests.unit.worker.support import Processes, world

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.smoke]


@pytest.fixture(autouse=True)
def hurry(monkeypatch):
    monkeypatch.setattr(tuner, "PERIOD_S", 0.01)
    monkeypatch.setattr(policy, "FEWER_AFTER_S", 0)
    monkeypatch.setattr(policy, "MORE_AFTER_S", 0)


class App:
    def __init__(self, w, processes):
        self.world, self.processes, self.host = w, processes, w.agent.host("app", 1)
        self.clients, self.periods = 8, 0
        self._tuner = w.agent.thread_tuner
        self._check, self._tuner._check = self._tuner._check, self._check_under_load

    @property
    def threads(self):
        return self._tuner.choice("app", 1).threads

    async def pass_periods(self):
        first = self.periods
        await until(lambda: self.periods > first + 12)

    async def _check_under_load(self, seconds):
        self.periods += 1
        for runner in self.host.processes.runners:
            runner.last_request_s = self.world.agent.loader.now_ms() / 1000
        self._tuner.count([Demand("app", 1, calls_us=10**6, waited_us=(self.clients - 1) * 10**6)])
        await self._check(seconds)


@asynccontextmanager
async def busy_app(folder, *, room_for=9, cores_used=3.5, variable="", **assigned):
    processes = Processes()
    processes.signature, processes.memory_bytes = Signature("web", (), ()), NEED
    processes.cores_used, processes.threads_variable = cores_used, variable
    memory_bytes = int(NEED * 1.15) * room_for
    async with world(folder, processes, model=False, slots=4, threads=0, memory_bytes=memory_bytes) as w:
        (folder / "app").mkdir()
        (folder / "app" / "main.py").write_text("app = 1")
        w.scheduler.assign(replace(w.files.model("app", folder / "app"), runtime="web", **assigned))
        await until(lambda: assigned_models(w.agent) == [("app", 1, "ready")])
        yield App(w, processes)


@pytest.mark.parametrize(("room_for", "threads"), [(9, [1] * 4), (4, [1] * 4), (2, [2, 2])])
async def test_the_threads_follow_the_load_within_the_memory(tmp_path, room_for, threads):
    async with busy_app(tmp_path, room_for=room_for) as app:
        await until(lambda: app.threads == threads)
        app.clients = 1
        await until(lambda: app.threads == [4])
        await app.pass_periods()
        assert app.processes.threads == [4, *threads, 4]
        assert not app.world.agent.loader.restarts["app"]


async def test_the_old_process_serves_until_all_new_ones_have_loaded(tmp_path):
    async with busy_app(tmp_path) as app:
        app.processes.may_load.clear()
        await until(lambda: app.processes.threads == [4, 1, 1, 1, 1])
        assert app.threads == [4]
        app.processes.may_load.set()


@pytest.mark.parametrize(
    "why", [{"has_one_process": True}, {"variable": "OMP_NUM_THREADS"}, {"room_for": 1}, {"cores_used": 0.5}], ids=str
)
async def test_an_app_is_not_restarted(tmp_path, why):
    async with busy_app(tmp_path, **why) as app:
        await app.pass_periods()
        assert app.processes.spawned == 1


async def test_a_process_that_gets_a_websocket_meanwhile_stays_until_that_ends(tmp_path):
    async with busy_app(tmp_path) as app:
        first = app.processes.idle
        app.processes.may_load.clear()
        await until(lambda: app.processes.spawned > 1)
        first.has_long_work = True
        app.processes.may_load.set()
        await app.pass_periods()
        assert first.alive
        first.has_long_work = False
        await until(lambda: app.threads == [1] * 4)


async def test_threads_that_fail_to_load_are_not_used_after_a_crash(tmp_path):
    async with busy_app(tmp_path, room_for=2) as app:
        first = app.processes.idle
        app.processes.load_errors = [ModelFailed("too slow")] * 2
        await until(lambda: app.processes.spawned > 1)
        await app.pass_periods()
        assert first.alive
        app.processes.idle, app.processes.load_errors, app.processes.threads = first, [], []
        app.processes.die_idle()
        await until(lambda: app.processes.threads)
        assert app.processes.threads == [4]


@pytest.mark.parametrize("tuner_interrupts", [False, True])
async def test_an_app_that_gets_state_has_all_cores_at_its_next_start(tmp_path, tuner_interrupts):
    async with busy_app(tmp_path) as app:
        await until(lambda: app.threads == [1] * 4 and not app.host.restarts.is_replacing)
        app.host.update(replace(app.host.assignment, has_one_process=True))
        if tuner_interrupts:  # it then takes a process that is about to end for the main one
            first = app.host.processes.serving[0]
            app.host.processes.take(first)
            app.host.threads.drop_choice()
            await app.host.processes.end([first], ONE_PROCESS)
        while app.host.shed_process(ONE_PROCESS):
            pass
        await app.host.restart()
        assert app.threads == [4]


async def test_new_processes_that_load_together_fit_the_machines_free_memory(tmp_path):
    async with busy_app(tmp_path) as app:
        app.world.agent.loader.available = lambda: int(1.5 * NEED) + app.world.agent.loader.memory.margin
        app.processes.may_load.clear()
        await until(lambda: app.processes.spawned > 1)
        await app.pass_periods()
        assert app.processes.threads == [4, 2]
        app.processes.may_load.set()
        await until(lambda: app.threads == [2, 2])


async def test_an_app_keeps_its_processes_when_its_own_variable_comes_and_goes(tmp_path, monkeypatch):
    async with busy_app(tmp_path) as app:
        await until(lambda: app.threads == [1] * 4 and not app.host.restarts.is_replacing)
        app.host.threads.variable = "OMP_NUM_THREADS"
        await app.pass_periods()
        assert app.host.processes_max == 4
        monkeypatch.setattr(policy, "FEWER_AFTER_S", 60)
        app.host.threads.variable = ""
        await app.pass_periods()
        assert app.processes.threads == [4, 1, 1, 1, 1]


async def test_a_failed_change_is_not_repeated_once_its_load_is_over(tmp_path, monkeypatch):
    monkeypatch.setattr(tuner, "RETRY_S", 0)
    monkeypatch.setattr(policy, "MORE_AFTER_S", 60)
    async with busy_app(tmp_path, room_for=2) as app:
        app.processes.load_errors = [ModelFailed("too slow")] * 2
        app.processes.may_load.clear()
        await until(lambda: app.processes.spawned > 1)
        app.clients = 1
        await app.pass_periods()
        app.processes.may_load.set()
        await app.pass_periods()
        await app.pass_periods()
        assert app.threads == [4]
