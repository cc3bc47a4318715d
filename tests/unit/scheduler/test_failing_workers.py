"""A worker that fails what others can do: what the scheduler writes, tells, and remembers, over a
real machine."""

from __future__ import annotations

import asyncio

import pytest

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema import commands as c
from idunno.scheduler.api.calls import DEPLOY, EXPLAIN, MODELS, DeployModel, Explain, FileVersion, ListModels, ModelInfo
from idunno.scheduler.core.common.config import SchedulerConfig
from idunno.scheduler.core.common.messages import ATTEMPT_FAILED, WORKER_REPORT, AttemptFailed, Lease, WorkerReport
from idunno.wire.calls import Role
from tests.unit.scheduler.cluster import ANN, BOB, ROOT, World, node_id, until
from tests.unit.scheduler.users import deployed, info, planned, submitted

pytestmark = pytest.mark.virtual_time

BAD, GOOD = 2, 3


async def fails(
    world: World,
    worker: int,
    lease: Lease,
    error: str = "no memory",
    *,
    fatal: bool = False,
    poison: tuple[int, ...] = (),
) -> None:
    failed = AttemptFailed(node_id(worker), lease.job, lease.task, lease.attempt, error, fatal, list(poison))
    await world.at_leader(ATTEMPT_FAILED, failed, worker)


async def models(world: World, at: int) -> list[ModelInfo]:
    answer = await world.call(MODELS, ListModels(), at=at)
    return list(answer.models)


def excluded(world: World) -> dict[str, str]:
    assert world.leader is not None
    return world.leader.service.excluded(errors=True)


async def three_fail(world: World) -> None:
    """Another worker has the model too, and is slow."""
    await world.poll(GOOD, free=0)
    for task in range(3):
        [lease] = (await world.poll(BAD)).leases
        assert lease.task == task
        await fails(world, BAD, lease)


async def test_a_worker_that_fails_tasks_gets_none_and_status_models_and_explain_say_why() -> None:
    async with World() as world:
        world.lead(1)
        await deployed(world)
        await planned(world, 100, batch=1)
        await three_fail(world)
        assert (await world.poll(BAD)).leases == []
        assert [lease.task for lease in (await world.poll(GOOD)).leases] == [0]

        why, _, rest = excluded(world)["n2"].partition(" again in ")  # some seconds
        assert why == "gets no tasks of digits: 3 in a row failed on it, and on no other worker; it is tried"
        assert rest.endswith(" s; the last error: no memory")
        for at in (1, 4):
            [model] = await models(world, at)
            assert (model.state, model.reason.partition(" again in ")[0]) == ("deployed", f"n2 {why}")
            assert [worker.node for worker in model.workers if worker.error] == ["n2"]
        for what in ("n2", "digits"):
            told = await world.call(EXPLAIN, Explain(what), ROOT)
            reasons = [decision.why.partition(" again in ")[0] for decision in told.decisions]
            assert f"n2 {why}" in reasons
        told = await world.call(EXPLAIN, Explain("n2"), ROOT)
        assert told.waits_for.startswith("excluded: tasks of digits fail on it")
        told = await world.call(EXPLAIN, Explain("j1"), ROOT)
        last = (
            "task 2 of job j1 failed on n2; another worker may take it, or the same one if no other does within 30 s; "
            "the error: no memory"
        )
        assert (last, 3) in [(decision.why, decision.times) for decision in told.decisions]


async def test_only_admins_see_the_errors_of_others_and_all_see_since_when_a_worker_fails() -> None:
    async with World() as world:
        world.lead(1)
        await deployed(world)
        await planned(world, 100, batch=1)
        await three_fail(world)
        assert world.leader is not None
        for actor, errors in ((ROOT, True), (BOB, False)):
            [model] = (await world.call(MODELS, ListModels(), actor)).models
            told = await world.call(EXPLAIN, Explain("n2"), actor)
            status = world.leader.service.excluded(errors=actor.may(Role.ADMIN))["n2"]
            for text in (model.reason, status, str(told.decisions)):
                assert ("no memory" in text, "it has failed for" in text) == (errors, True)


@pytest.mark.parametrize("client", [ANN, BOB])
async def test_the_last_lines_of_a_model_reach_the_jobs_of_its_owner_but_not_those_of_others(client) -> None:
    async with World() as world:
        world.lead(1)
        await deployed(world)
        await planned(world, 1, actor=client)
        [lease] = (await world.poll(BAD)).leases
        await fails(world, BAD, lease, "it died: exit status 3; last lines: a secret", fatal=True)
        error = world.machine.ledger.task("j1", 0).attempts[0].error
        assert ("exit status 3" in error, "a secret" in error) == (True, client is ANN)


async def test_the_next_scheduler_knows_who_fails_and_tries_it_with_one_task() -> None:
    async with World(config=SchedulerConfig(scheduler_works="always")) as world:
        world.lead(1)
        await deployed(world)
        await planned(world, 100, batch=1)
        await three_fail(world)
        world.lead(4)
        for worker in (1, BAD, GOOD, 4, 5):
            await world.poll(worker, free=0)
        await until(lambda: set(excluded(world)) == {"n2"})
        [lease] = (await world.poll(BAD, free=2)).leases
        assert lease.task == 3  # not one that failed on it
        await fails(world, BAD, lease)
        assert (await world.poll(BAD)).leases == []
        await world.finish(GOOD, (await world.poll(GOOD)).leases[0])


async def test_the_next_scheduler_forgives_a_worker_that_was_lost_and_one_with_a_new_version() -> None:
    async with World(config=SchedulerConfig(scheduler_works="always")) as world:
        world.lead(1)
        await deployed(world)
        await planned(world, 100, batch=1)
        await world.poll(GOOD, free=0)
        leases = (await world.poll(GOOD, free=4)).leases
        await world.poll(GOOD, boot=1, free=0)  # its process is a new one: the leases are over
        await until(lambda: all(world.machine.ledger.task("j1", lease.task).attempts for lease in leases))
        for _ in range(3):
            await fails(world, BAD, (await world.poll(BAD)).leases[0])
        world.lead(4)
        for worker in (1, BAD, GOOD, 4, 5):
            await world.poll(worker, free=0, boot=int(worker == GOOD))
        await until(lambda: excluded(world) != {})
        assert set(excluded(world)) == {"n2"}
        files = [FileVersion("m.onnx", "models/digits", 1)]
        await world.call(DEPLOY, DeployModel("digits", "onnx", files, "deploy anew"))
        for worker in world.machine.registry.version("digits", 2).workers:
            await world.at_leader(WORKER_REPORT, WorkerReport(worker.node, "digits", 2, ""), int(worker.node, 16))
        assert excluded(world) == {}


async def test_a_worker_that_was_lost_may_go_on_with_its_tasks_at_once() -> None:
    async with World() as world:
        world.lead(1)
        await deployed(world)
        await planned(world, 2, batch=1)
        await world.poll(BAD, free=0)  # the other worker is busy
        held = [lease.task for lease in (await world.poll(GOOD, free=2)).leases]
        await world.poll(GOOD, boot=1, free=0)
        await until(lambda: all(world.machine.ledger.task("j1", task).attempts for task in held))
        again = (await world.poll(GOOD, boot=1, free=2)).leases
        assert [(lease.task, lease.attempt) for lease in again] == [(task, 1) for task in held]


async def test_a_planning_that_failed_goes_to_another_worker_also_under_the_next_scheduler() -> None:
    async with World(config=SchedulerConfig(scheduler_works="always")) as world:
        world.lead(1)
        await deployed(world)
        await submitted(world)
        await world.poll(GOOD, free=0)
        [lease] = (await world.poll(BAD)).leases
        assert lease.task == -1
        await fails(world, BAD, lease)
        assert (await world.poll(BAD)).leases == []
        world.lead(4)
        for worker in (1, BAD, GOOD, 4, 5):
            assert (await world.poll(worker, free=int(worker == BAD))).leases == []
        [again] = (await world.poll(GOOD)).leases
        assert (again.task, again.attempt) == (-1, 1)


async def test_lost_workers_and_inputs_that_nobody_can_read_are_no_strikes() -> None:
    async with World() as world:
        world.lead(1)
        await deployed(world)
        await world.poll(GOOD, free=0)
        for number in range(4):
            job = f"j{number}"
            await planned(world, 2, job=job, batch=1)
            [lease] = (await world.poll(BAD, boot=number)).leases
            if number % 2:
                await fails(world, BAD, lease, "no image", fatal=True)
            else:
                await world.poll(BAD, boot=number + 1, free=0)  # its process is a new one: the lease is over
                await until(lambda lease=lease: world.machine.ledger.task(lease.job, 0).attempts != ())  # type: ignore[misc]
            world.do(c.CancelJob(job), ROOT)
        leading = world.nodes[NodeId(node_id(1))].service.leading()
        assert leading is not None
        assert leading.dispatch.health._workers[node_id(BAD)].strikes == {}
        assert (await info(world, "j1")).tasks.failed == 1


async def test_queries_that_kill_a_process_are_named_to_the_next_worker_and_blamed_on_nobody() -> None:
    async with World() as world:
        world.lead(1)
        await deployed(world)
        await planned(world, 40, batch=10)
        await world.poll(GOOD, free=0)
        for task in range(4):
            [lease] = (await world.poll(BAD)).leases
            assert (lease.task, lease.poison) == (task, [])
            await fails(world, BAD, lease, poison=(lease.first + 3,))
            [again] = (await world.poll(GOOD)).leases
            assert (again.task, again.poison) == (task, [lease.first + 3])
            await world.finish(GOOD, again, errors=1)
        assert excluded(world) == {}
        done = await info(world)
        assert (done.state, done.done, done.errors) == ("success", 40, 4)


async def test_a_job_says_that_its_failed_task_waits_for_another_worker() -> None:
    async with World() as world:
        world.lead(1)
        await deployed(world)
        await planned(world, 1, batch=1)
        await world.poll(GOOD, free=0)
        [lease] = (await world.poll(BAD)).leases
        assert world.nodes[node_id(1)].service.jobs_wait() == {}
        await fails(world, BAD, lease)
        assert (await world.poll(BAD)).leases == []
        why = "what is left failed on n2, and waits for another worker of digits"
        assert (await info(world)).reason == why
        assert world.nodes[node_id(1)].service.jobs_wait() == {"digits": why}


async def test_an_attempt_that_finds_more_bad_queries_is_not_the_last() -> None:
    async with World() as world:
        world.lead(1)
        await deployed(world)
        await planned(world, 100, batch=100)
        found: tuple[int, ...] = ()
        for number in range(6):
            worker = BAD if number % 2 else GOOD
            [lease] = (await world.poll(worker)).leases
            assert (lease.attempt, lease.poison) == (min(number, 2), list(found))
            found += (number,)
            await fails(world, worker, lease, poison=found)
            await world.poll(worker, free=0)
        [lease] = (await world.poll(BAD)).leases
        await fails(world, BAD, lease, poison=found)
        assert (await info(world)).state == "failed"


async def test_a_worker_that_could_not_set_a_model_up_is_asked_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.scheduler.core.placement.failed_setups.PAUSE_FIRST_MS", 1)

    async with World(config=SchedulerConfig(tick_s=0.01)) as world:
        world.lead(1)
        await deployed(world)
        await world.at_leader(WORKER_REPORT, WorkerReport(node_id(BAD), "digits", 1, "no process"), BAD)

        def state() -> str:
            record = world.machine.registry.get("digits")
            return next(worker.state for worker in record.workers if worker.node == node_id(BAD))

        assert state() == "failed"
        await asyncio.sleep(0.05)  # five ticks of the virtual clock
        assert state() == "assigned"
        assert world.machine.registry.get("digits").state == "deployed"
