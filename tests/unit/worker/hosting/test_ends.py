"""What a worker tells of the processes that it has stopped."""

import pytest
from msgspec.structs import replace

from idunno.base.errors import NotReady
from idunno.features.model_logs.core.levels import stated_level
from idunno.worker.hosting.restarts import SettingsSource
from idunno.worker.processes import reasons
from tests.support.worker import until
from tests.unit.worker.hosting.support import full_world, states
from tests.unit.worker.support import Processes


@pytest.mark.real_time
async def test_a_deploy_announces_the_version_that_stops_first_and_no_state_is_lost(tmp_path):
    processes = Processes()
    async with full_world(tmp_path, processes, "ab", room_for=2) as w:
        notes, old = (replace(one, has_one_process=True) for one in w.scheduler.assignments)
        processes.may_load.clear()
        w.scheduler.assign(notes, old, replace(old, version=2, is_untried=True, replaces=1))
        await until(lambda: len(processes.loads) == 3)
        assert len(w.agent.progress("b", 2).split("\n")[1:]) == 1
        processes.may_load.set()
        await until(lambda: any(one.version == 2 and one.displaced_ms for one in w.scheduler.reports))
        assert [(one.version, one.cause) for one in w.agent.process_ends("b")] == [(1, "replaced")]
        assert (states(w)["a"], w.agent.lost_states()) == ("ready", [])


@pytest.mark.real_time
async def test_the_old_version_ends_no_state_between_the_switch_and_its_withdrawal(tmp_path):
    async with full_world(tmp_path, Processes(), "ab", room_for=2) as w:
        notes, old = (replace(one, has_one_process=True) for one in w.scheduler.assignments)
        w.scheduler.assign(notes, old, replace(old, version=2, is_untried=True, replaces=1))
        await until(lambda: any(one.version == 2 for one in w.scheduler.reports))
        w.scheduler.assign(notes, old, replace(old, version=2))
        await until(lambda: not w.agent.host("b", 2).version.latest.replaces)
        with pytest.raises(NotReady):
            await w.agent.wake("b", 1, 0.3)
        assert w.agent.lost_states() == []


@pytest.mark.real_time
async def test_lost_state_and_crashes_are_remembered(tmp_path):
    processes = Processes()
    async with full_world(tmp_path, processes, "ab", room_for=1) as w:
        w.scheduler.assign(*(replace(one, has_one_process=True) for one in w.scheduler.assignments))
        await until(lambda: w.agent.host("b", 1).version.is_single)
        await w.agent.wake("a", 1)
        assert [(model, end.cause, end.had_state) for model, end in w.agent.lost_states()] == [("b", "memory", True)]
        processes.die_idle()
        await until(lambda: len(w.agent.process_ends("a")) == 2)
        assert [one.cause for one in w.agent.process_ends("a")] == ["crash", "memory"]


@pytest.mark.real_time
async def test_the_log_and_the_record_give_the_same_reason_for_a_withdrawal(tmp_path, monkeypatch):
    monkeypatch.setattr(SettingsSource, "why_unassigned", lambda self, key: reasons.STOPPED)
    processes = Processes()
    async with full_world(tmp_path, processes, "a", room_for=1) as w:
        w.scheduler.assign()
        await until(lambda: w.agent.process_ends("a"))
        assert [one.cause for one in w.agent.process_ends("a")] == [reasons.STOPPED.cause]
        (line,) = processes.notes
        assert reasons.STOPPED.text in line
        assert stated_level(line) == "info"
