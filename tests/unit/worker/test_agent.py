# The agent against a scheduler that the test plays, with processes that the test plays too (and
# real ones in the last story).
from __future__ import annotations

import asyncio
import json
from pathlib import Path

import msgspec
import pytest

from idunno.base.errors import DiskFailed, InvalidArgument, ModelFailed, NotFound, NotLeader
from idunno.coordinator.state_machine.schema.records import Block
from idunno.ipc.control import Surveyed
from idunno.models import plans
from idunno.models.signature import Signature
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.scheduler.core.common.messages import (
    Assignment,
    AttemptFailed,
    Held,
    Lease,
    ModelFiles,
    PlanDone,
    WorkerReport,
)
from idunno.worker import agent, scheduler_calls
from idunno.worker.child.factory import ChildFactory
from idunno.worker.hosting import process_queue, recovery
from idunno.worker.hosting.model_code import Unresolvable
from idunno.worker.tasks import sources
from tests.support.worker import EXAMPLES, assigned_models, held_tasks, labels, until
from tests.unit.worker.support import ME, Processes, world

pytestmark = pytest.mark.real_time


async def test_an_assigned_model_is_fetched_set_up_and_reported_and_one_not_assigned_is_dropped(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes) as w:
        await until(lambda: w.scheduler.reports == [WorkerReport(ME, "m", 1)])
        await until(lambda: w.scheduler.polls[-1].ready == [("m", 1)])
        assert w.scheduler.polls[-1].free == 2  # the slot, and one ahead
        w.scheduler.assign()
        await until(lambda: assigned_models(w.agent) == [] and processes.closed == 1)


async def test_a_model_that_cannot_be_set_up_is_reported_and_tried_again_when_it_stays_assigned(tmp_path: Path) -> None:
    processes = Processes()
    processes.load_errors = [ModelFailed("m.onnx cannot be loaded")]
    async with world(tmp_path, processes) as w:
        await until(lambda: len(w.scheduler.reports) == 2)
        assert w.scheduler.reports == [WorkerReport(ME, "m", 1, "m.onnx cannot be loaded"), WorkerReport(ME, "m", 1)]


async def test_a_failure_that_other_workers_would_repeat_is_reported_as_final(tmp_path: Path) -> None:
    processes = Processes()
    processes.load_errors = [Unresolvable("no such package")]
    async with world(tmp_path, processes) as w:
        await until(lambda: bool(w.scheduler.reports))
        assert w.scheduler.reports[0] == WorkerReport(ME, "m", 1, "no such package", is_final=True)


async def test_a_fault_of_idunno_itself_fails_the_set_up_instead_of_leaving_its_deployer_waiting(
    tmp_path: Path,
) -> None:
    processes = Processes()
    processes.load_errors = [AttributeError("module 'os' has no attribute 'x'")]
    async with world(tmp_path, processes) as w:
        await until(lambda: len(w.scheduler.reports) == 2)
        first, second = w.scheduler.reports
        assert first.error == "idunno itself failed: AttributeError: module 'os' has no attribute 'x'"
        assert second == WorkerReport(ME, "m", 1)


async def test_the_files_of_a_model_that_is_told_without_them_are_asked_for(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        (tmp_path / "n").mkdir()
        (tmp_path / "n" / "n.onnx").write_bytes(b"many weights")
        full = w.files.model("n", tmp_path / "n")
        w.scheduler.files["n"] = ModelFiles(full.files)
        w.scheduler.refusals = [NotLeader("just elected another")]  # asked again
        bare = [Assignment(model, 1, "onnx", []) for model in ("m", "n", "gone")]
        w.scheduler.assign(*bare)  # m it has, whatever is told of it
        await until(lambda: w.scheduler.polls[-1].ready == [("m", 1), ("n", 1)])
        assert "n.onnx" in w.files.fetches[-1]
        await until(lambda: WorkerReport(ME, "gone", 1, "no model gone") in w.scheduler.reports)


async def test_a_model_of_a_kind_that_a_worker_does_not_know_is_refused_there_before_anything_is_fetched(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        fetched = len(w.files.fetches)
        (tmp_path / "n").mkdir()
        (tmp_path / "n" / "n.cob").write_bytes(b"MOVE")
        w.scheduler.assign(msgspec.structs.replace(w.files.model("n", tmp_path / "n"), runtime="cobol"))
        await until(lambda: bool(w.scheduler.reports) and w.scheduler.reports[-1].model == "n")
        assert "'cobol'" in w.scheduler.reports[-1].error
        assert len(w.files.fetches) == fetched


async def test_planning_counts_the_queries(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        w.scheduler.lend(w.lease(-1, content=b"1234567"))
        await until(
            lambda: w.scheduler.planned == [PlanDone(ME, "job", 7, query_us=5, row_bytes=-(-Processes().size // 7))]
        )


async def test_a_row_of_a_stepwise_model_is_not_run_for_timing_and_may_take_hours(tmp_path: Path) -> None:
    processes = Processes()
    processes.signature = Signature("whisper", (), (), stepwise=True)
    async with world(tmp_path, processes) as w:
        w.scheduler.lend(w.lease(-1), w.lease(0))
        await until(lambda: bool(w.scheduler.planned and w.scheduler.done))
        assert [runner.timeout_s > 12 * 3600 for runner in processes.runners] == [True]


async def test_an_input_that_cannot_be_read_fails_for_good_and_a_dead_model_only_this_attempt(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes) as w:
        processes.count_error = InvalidArgument("the input is no zip archive")
        w.scheduler.lend(w.lease(-1))
        await until(lambda: len(w.scheduler.failed) == 1)
        assert w.scheduler.failed[0] == AttemptFailed(ME, "job", -1, 0, "the input is no zip archive", fatal=True)

        processes.automatic = False
        w.scheduler.lend(w.lease(4, attempt=1))
        await until(lambda: len(processes.running) == 1)
        processes.die(processes.runners[-1])
        await until(lambda: len(w.scheduler.failed) == 2)
        assert w.scheduler.failed[1] == AttemptFailed(ME, "job", 4, 1, "model m died: signal 9 (killed)", fatal=False)


async def test_a_worker_whose_disk_refuses_leaves_the_tasks_to_others_for_a_while(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agent, "BACKOFF_S", 0.2)

    processes = Processes()
    async with world(tmp_path, processes) as w:
        await until(lambda: w.scheduler.polls[-1].free == 2)
        processes.count_error = DiskFailed("cannot write tmp/out: No space left on device")
        w.scheduler.lend(w.lease(-1))
        await until(lambda: len(w.scheduler.failed) == 1)
        assert not w.scheduler.failed[0].fatal
        await until(lambda: w.scheduler.polls[-1].free == 0 and w.scheduler.polls[-1].ready == [("m", 1)])
        await until(lambda: w.scheduler.polls[-1].free == 2)


async def test_a_dead_process_is_replaced_with_back_off_and_tasks_wait_at_the_scheduler(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recovery, "BACKOFF_FIRST_S", 0.05)

    processes = Processes()
    async with world(tmp_path, processes) as w:
        processes.automatic = False
        w.scheduler.lend(w.lease(0))
        await until(lambda: len(processes.running) == 1)
        processes.die(processes.runners[-1])
        await until(lambda: assigned_models(w.agent) == [("m", 1, "restarting")])
        await until(lambda: w.scheduler.polls[-1].ready == [])
        await until(lambda: w.scheduler.polls[-1].ready == [("m", 1)])
        assert processes.loads == ["m", "m"]
        assert w.scheduler.reports[-1] == WorkerReport(ME, "m", 1)


async def test_a_small_output_rides_in_the_report_and_a_large_one_is_stored_under_an_open_put(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes) as w:
        processes.size = 4096
        w.scheduler.lend(w.lease(0))
        await until(lambda: len(w.scheduler.done) == 1)
        small, body = w.scheduler.done[0]
        assert (small.put, small.blocks, small.size, body) == ("", [], 4096, b"x" * 4096)
        assert (small.done, small.errors, small.timing.count) == (10, 0, 10)

        processes.size = 4097
        w.scheduler.lend(w.lease(1, attempt=2))
        await until(lambda: len(w.scheduler.done) == 2)
        large, body = w.scheduler.done[1]
        assert body == b""
        assert w.files.names == {large.put: ".idunno/jobs/job/output/000001.jsonl"}
        assert w.files.uploads[large.put] == b"x" * 4097
        assert (large.put, sum(b.size for b in large.blocks)) == (f"job-1-2-{ME}-3", 4097)

        processes.size = 100_000  # it comes as a file
        w.scheduler.lend(w.lease(2))
        await until(lambda: len(w.scheduler.done) == 3)
        assert w.files.uploads[w.scheduler.done[2][0].put] == b"x" * 100_000
        await until(lambda: held_tasks(w.agent) == [] and list((tmp_path / "node" / "tmp").iterdir()) == [])


async def test_while_one_task_computes_the_next_ones_input_is_fetched_and_no_more(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes) as w:
        processes.automatic, processes.query_us = False, 1_000_000
        w.scheduler.lend(*(w.lease(task, job=f"job{task}", content=b"content %d" % task) for task in range(4)))

        def fetched() -> list[str]:
            return sorted(name for name in w.files.fetches if name.startswith("in/"))

        for computed in range(4):
            expected = [f"in/job{n} version 1" for n in range(min(4, computed + 2))]
            await until(lambda n=computed: len(processes.runners) == n + 1 and len(processes.running) == 1)  # type: ignore[misc]
            await until(lambda expected=expected: fetched() == expected)  # type: ignore[misc]
            if computed < 3:
                await until(lambda: w.scheduler.polls[-1].free == 0 and len(w.scheduler.polls[-1].held) >= 2)
                assert fetched() == expected
            processes.finish(processes.runners[-1], 10)
        await until(lambda: len(w.scheduler.done) == 4)


async def test_short_tasks_of_a_job_are_answered_together_and_reported_each_by_itself(tmp_path: Path) -> None:
    processes = Processes()
    processes.answers_more = True
    async with world(tmp_path, processes) as w:
        w.scheduler.lend(w.lease(0))
        await until(lambda: len(w.scheduler.done) == 1)
        processes.automatic = False
        w.scheduler.lend(*(w.lease(task) for task in range(1, 21)))
        await until(lambda: len(processes.running) == 1 and len(held_tasks(w.agent)) == 20)
        processes.automatic = True
        processes.finish(processes.runners[-1], 10)
        await until(lambda: len(w.scheduler.done) == 21)
        assert sorted(done.task for done, _ in w.scheduler.done) == list(range(21))
        assert processes.along
        assert len(processes.runners) + sum(processes.along) == 21


async def test_two_slots_compute_two_tasks_of_one_model_in_two_processes(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes, slots=2) as w:
        assert processes.spawned == 1
        processes.automatic = False
        w.scheduler.lend(w.lease(0), w.lease(1), w.lease(2))
        await until(lambda: len(processes.running) == 2)
        assert processes.spawned == 2
        assert len(w.files.fetches) == 2  # the model's file, and the input once for all tasks
        for runner in list(processes.runners):
            processes.finish(runner, 10)
        await until(lambda: processes.running == [(20, 30)])
        processes.finish(processes.runners[-1], 10)
        await until(lambda: len(w.scheduler.done) == 3)
        assert processes.spawned == 2


async def test_tasks_run_in_order_in_the_first_process_while_a_second_one_loads(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes, slots=2) as w:
        processes.automatic = False
        processes.may_load.clear()
        w.scheduler.lend(w.lease(0), w.lease(1), w.lease(2))
        for first in (0, 10, 20):
            await until(lambda: len(processes.loads) == 2 and processes.running == [(first, first + 10)])  # noqa: B023
            processes.finish(processes.runners[-1], 10)
        await until(lambda: len(w.scheduler.done) == 3)

        processes.may_load.set()  # the next job finds both
        w.scheduler.lend(w.lease(3), w.lease(4))
        await until(lambda: len(processes.running) == 2)
        for runner in processes.runners[-2:]:
            processes.finish(runner, 10)
    assert (processes.spawned, processes.closed) == (2, 2)


@pytest.mark.parametrize(("retry_ms", "loads", "at_once"), [(60_000, 2, 1), (0, 3, 2)])
async def test_an_extra_process_that_fails_to_load_fails_no_task_and_is_retried_after_a_backoff(
    tmp_path, monkeypatch, retry_ms, loads, at_once
):
    monkeypatch.setattr(process_queue, "RETRY_MS", retry_ms)
    processes = Processes()
    async with world(tmp_path, processes, slots=2) as w:
        processes.automatic, processes.load_errors = False, [ModelFailed("its port is in use")]
        w.scheduler.lend(*map(w.lease, range(6)))
        await until(lambda: processes.closed == 1 and len(processes.running) == at_once)
        processes.automatic = True
        for runner in processes.runners[-at_once:]:
            processes.finish(runner, 10)
        await until(lambda: len(w.scheduler.done) == 6)
        assert (len(processes.loads), w.scheduler.failed) == (loads, [])


async def test_a_process_that_still_loads_ends_with_the_worker(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes, slots=2) as w:
        processes.automatic = False
        processes.may_load.clear()
        w.scheduler.lend(w.lease(0), w.lease(1))
        await until(lambda: len(processes.loads) == 2 and bool(processes.running))
        processes.automatic = True
        processes.finish(processes.runners[-1], 10)
        await until(lambda: len(w.scheduler.done) == 2)
    assert processes.closed == 2


@pytest.mark.parametrize("cache_bytes", [20 << 20, 1 << 30])
@pytest.mark.sampled
async def test_planning_fetches_only_the_ends_the_surveyed_bytes_and_the_timed_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cache_bytes: int
) -> None:
    monkeypatch.setattr(sources, "EDGE_BYTES", 1)
    monkeypatch.setattr(sources, "SURVEY_BYTES_MIN", 1)
    processes, mb = Processes(), 1 << 20
    processes.surveyed = Surveyed([(9 * mb, 9 * mb + 1)])
    processes.plan = plans.encode(plans.Plan(index=plans.Index([0, 10**6], [5 * mb, 5 * mb + 1], [])))
    async with world(tmp_path, processes, cache_bytes=cache_bytes) as w:
        lease = w.lease(-1, content=b"".join(bytes([at]) * mb for at in range(21)))
        for at, block in enumerate(lease.input_blocks):
            if at not in (0, 5, 9, 20):
                del w.files.content[block.block]
        w.scheduler.lend(lease)
        await until(lambda: bool(w.scheduler.planned or w.scheduler.failed))
        assert (w.scheduler.failed, w.files.fetches.count("in/job version 1")) == ([], 4)


async def test_a_process_that_dies_while_it_has_no_task_is_replaced(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes) as w:
        processes.die_idle()
        await until(lambda: processes.spawned == 2 and assigned_models(w.agent) == [("m", 1, "ready")])
        w.scheduler.lend(w.lease(0))
        await until(lambda: len(w.scheduler.done) == 1)
    assert processes.closed == 2


async def test_a_result_is_reported_until_a_leader_takes_it_and_never_computed_twice(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes) as w:
        w.scheduler.refusals = [NotLeader("election") for _ in range(3)]
        w.scheduler.lend(w.lease(0))
        await until(lambda: len(w.scheduler.done) == 1)
        assert len(processes.runners) == 1


async def test_a_new_leader_that_has_not_begun_is_asked_again_soon_after_a_long_election(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scheduler_calls, "pause_s", lambda *_, **__: 3600.0)
    monkeypatch.setattr(scheduler_calls, "NEW_LEADER_S", 3600.0)
    async with world(tmp_path) as w:
        w.scheduler.poll_refusals = [NotLeader("its first entry is not applied")] * 2
        w.agent.leader_changed()
        w.scheduler.lend(w.lease(0))
        await until(lambda: not w.scheduler.poll_refusals and len(w.scheduler.done) == 1)


async def test_after_a_change_of_leader_the_first_poll_names_what_is_held(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes) as w:
        processes.automatic = False
        w.scheduler.lend(w.lease(0, attempt=1))
        await until(lambda: len(processes.running) == 1)
        w.scheduler.poll_refusals = [NotLeader("election")] * 2
        w.scheduler.term = 2
        heard = len(w.scheduler.polls)
        w.agent.leader_changed()
        await until(lambda: len(w.scheduler.polls) >= heard + 3)
        [held] = w.scheduler.polls[-1].held
        assert held == Held("job", 0, 1, held.computing_ms)
        assert held.computing_ms > 0
        processes.finish(processes.runners[-1], 10)
        await until(lambda: len(w.scheduler.done) == 1)


async def test_the_answer_of_a_deposed_scheduler_is_ignored(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes) as w:
        w.scheduler.term = 0
        w.scheduler.lend(w.lease(0))
        heard = len(w.scheduler.polls)
        await until(lambda: len(w.scheduler.polls) > heard and not w.scheduler.leases)
        assert held_tasks(w.agent) == []
        assert processes.running == []


async def test_what_the_scheduler_drops_is_stopped_and_the_model_is_there_again_at_once(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes) as w:
        processes.automatic = False
        w.scheduler.lend(w.lease(0))
        await until(lambda: len(processes.running) == 1)
        w.scheduler.void(Held("job", 0, 0))
        await until(lambda: processes.running == [] and processes.closed == 1)
        await until(lambda: assigned_models(w.agent) == [("m", 1, "ready")])
        processes.automatic = True
        w.scheduler.lend(w.lease(1))
        await until(lambda: len(w.scheduler.done) == 1)
        assert w.scheduler.done[0][0].task == 1
        assert w.scheduler.failed == []


async def test_a_report_that_will_never_be_taken_ends_the_task(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        w.scheduler.refusals = [NotFound("no job job")]
        w.scheduler.lend(w.lease(0))
        await until(lambda: w.scheduler.refusals == [] and held_tasks(w.agent) == [])
        assert (w.scheduler.done, w.scheduler.failed) == ([], [])


async def test_an_input_that_nobody_has_fails_the_attempt_with_its_name(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        lease = w.lease(0)
        w.files.content.clear()
        w.scheduler.lend(lease)
        await until(lambda: len(w.scheduler.failed) == 1)
        assert w.scheduler.failed[0].error.startswith("in/job version 1: nobody has block")
        assert not w.scheduler.failed[0].fatal


async def test_a_task_of_a_model_not_held_here_is_given_back_uncounted(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        w.agent._begin(w.lease(0, model="other"))
        await until(lambda: held_tasks(w.agent) == [])
        heard = len(w.scheduler.polls)  # one that went before may still name the task
        w.agent.leader_changed()
        await until(lambda: len(w.scheduler.polls) > heard)
        assert (w.scheduler.polls[-1].held, w.scheduler.failed) == ([], [])


async def test_stopping_lets_a_task_end_and_gives_the_rest_back(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes) as w:
        processes.automatic = False
        w.scheduler.lend(w.lease(0), w.lease(1))
        await until(lambda: len(processes.running) == 1 and len(held_tasks(w.agent)) == 2)
        stopping = asyncio.create_task(w.agent.stop(0.2))
        await asyncio.sleep(0)
        processes.finish(processes.runners[-1], 10)
        await stopping
        assert [done.task for done, _ in w.scheduler.done] == [0]
        last = w.scheduler.polls[-1]
        assert (last.held, last.free, last.wait_s) == ([], 0, 0.0)
        assert w.scheduler.failed == []
        assert processes.closed == processes.spawned


async def test_one_warm_process_waits_and_is_replaced_when_it_is_taken(tmp_path: Path) -> None:
    processes = Processes()
    async with world(tmp_path, processes, model=False, warm_runner=True) as w:
        await until(lambda: processes.spawned == 1)
        (tmp_path / "m").mkdir()
        (tmp_path / "m" / "m.onnx").write_bytes(b"weights")
        w.scheduler.assign(w.files.model("m", tmp_path / "m"))
        await until(lambda: assigned_models(w.agent) == [("m", 1, "ready")] and processes.spawned == 2)
    assert processes.closed == 2


@pytest.mark.slow
async def test_the_digits_are_served_by_a_real_process(tmp_path: Path) -> None:
    async with world(tmp_path, ChildFactory(Sandboxes(str(tmp_path))), model=False) as w:
        (tmp_path / "m").mkdir()
        (tmp_path / "m" / "digits.onnx").write_bytes((EXAMPLES / "digits.onnx").read_bytes())
        w.scheduler.assign(w.files.model("digits", tmp_path / "m"))
        await until(lambda: assigned_models(w.agent) == [("digits", 1, "ready")])
        content = (EXAMPLES / "digits.zip").read_bytes()
        blocks: list[Block] = list(w.files.add(content))

        def lease(task: int, first: int, last: int) -> Lease:
            return Lease("j", task, 0, "digits", 1, first, last, "zip", len(content), blocks, "in", 1)

        w.scheduler.lend(lease(-1, 0, 0))
        await until(lambda: len(w.scheduler.planned) == 1)
        assert w.scheduler.planned[0].queries == 1797
        assert 0 < w.scheduler.planned[0].query_us < 100_000
        w.scheduler.lend(*(lease(i, 600 * i, min(1797, 600 * i + 600)) for i in range(3)))
        await until(lambda: len(w.scheduler.done) == 3)
        parts = sorted((done.task, w.files.uploads[done.put]) for done, _ in w.scheduler.done)
        lines = [json.loads(line) for _, part in parts for line in part.splitlines()]
        truth = labels()
        assert [line["query"] for line in lines] == list(truth)
        assert sum(line["output"]["label"] == truth[line["query"]] for line in lines) / 1797 > 0.95
