"""Which apps get one process, and what keeps them to it."""

import pytest

import idunno
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import ModelFile, has_one_process
from idunno.features.replicas.client import choose
from idunno.models.hosted.replication import FREE, INHERITED, SINGLE, WorkerCounts, is_one_process
from idunno.models.kinds.launch import Launch
from idunno.scheduler.core.placement.placement import Move, State, Version, Worker, place
from idunno.scheduler.state.on_call import ModelsOnCall
from idunno.worker.core.model_memory import ModelMemory
from tests.support.state_machine import N1, N2, SYSTEM, World, block, machine_from, snapshot_of
from tests.unit.worker.core.support import serve, start


def outcome(*, route="", command=0, processes=0, **counts):
    launch = Launch(route=route, workers=command)
    choice = choose(launch, processes, WorkerCounts(**counts))
    assert bool(choice.note) != bool(choice.warning)
    result = "one" if is_one_process(choice.replication, choice.counts) else "replicas"
    return f"{result}, warned" if choice.warning else result


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, "one"),
        ({"wanted": 1}, "one"),
        ({"minimum": 1}, "one"),
        ({"wanted": 1, "maximum": 3}, "one"),
        ({"processes": 1}, "one"),
        ({"command": 1, "route": "/p"}, "one"),
        ({"command": 4, "route": "/p", "wanted": 1, "processes": 1}, "one"),
        ({"route": "/p"}, "replicas"),
        ({"route": "/p", "processes": 1}, "replicas"),
        ({"command": 4}, "one"),
        ({"wanted": 2}, "replicas"),
        ({"minimum": 2}, "replicas"),
        ({"maximum": 2}, "replicas"),
        ({"processes": 2, "wanted": 1}, "replicas"),
        ({"command": 1, "wanted": 2}, "replicas, warned"),
        ({"command": 1, "processes": 2}, "replicas, warned"),
    ],
    ids=str,
)
def test_replicas_need_a_promise(given, expected):
    assert outcome(**given) == expected


def test_a_dry_run_names_the_option_without_a_warning(tmp_path):
    (tmp_path / "main.py").write_text("import fastapi\napp = fastapi.FastAPI()\n")
    for workers, option in ((0, "--workers N"), (3, "--workers 3")):
        plan = idunno.plan_deploy("shop", tmp_path, workers=workers)
        assert any(option in note for note in plan.notes)
        assert not plan.warnings


def deploy(world, name, node, replication=SINGLE):
    file = ModelFile("main.py", name, world.put(name), 10, (block("x"),))
    world.do(c.Deploy(name, "web", (file,), 0, 0, 1_000, 0, 0, (node,), replication=replication))
    world.do(c.ReportWorker(name, 1, node), SYSTEM)
    return world.machine.registry.get(name)


@pytest.mark.parametrize("loss", [c.SetPresence(N1, "failed", 9, "seen"), c.ReportWorker("shop", 1, N1, "broke")])
def test_a_second_worker_is_assigned_only_once_the_first_is_lost(loss):
    world = World.newest()
    deploy(world, "shop", N1)
    assert not world.do(c.Assign("shop", 1, N2, "more"), SYSTEM).changed
    world.do(loss, SYSTEM)
    assert world.do(c.Assign("shop", 1, N2, "more"), SYSTEM).changed


@pytest.mark.parametrize(("replication", "with_one"), [(SINGLE, {0, 1}), (INHERITED, {1}), (FREE, set())])
def test_later_worker_counts_decide_again(replication, with_one):
    world = World.newest()
    deploy(world, "shop", N1, replication)
    for workers in (2, 1, 0):
        world.do(c.Configure("shop", 1, workers, 0, 1_000, 0, 0))
        restored = machine_from(snapshot_of(world.machine))
        assert has_one_process(restored.registry.get("shop")) == (workers in with_one)
        assert ("shop" in ModelsOnCall(restored)) == (workers in with_one)


def test_a_job_cannot_join_the_only_processes_of_two_workers():
    world = World.newest()
    first, beside, apart = deploy(world, "a", N1), deploy(world, "b", N1), deploy(world, "c", N2)
    assert not fitting.why_not_together(world.machine.roster, [first, beside], now=False)
    assert fitting.why_not_together(world.machine.roster, [first, apart], now=False)


@pytest.mark.parametrize("is_single", [False, True])
def test_the_only_process_is_not_moved_to_an_idle_worker(is_single):
    busy = {"holders": {N1}, "need": 1, "work_s": 1_000}
    versions = [
        Version(key=("shop", 1), move_targets={N2}, has_one_process=is_single, **busy),
        Version(key=("other", 1), **busy),
    ]
    changes = place(State({N1: Worker("n1", 2, 100), N2: Worker("n2", 2, 100)}, versions, 0), 10**6)
    assert any(isinstance(change, Move) for change in changes) != is_single


def test_the_only_process_is_the_last_to_give_up_its_memory():
    memory, shop, kept, new = ModelMemory(200, strict=False), ("shop", 1), ("kept", 1), ("new", 1)
    for key in (shop, kept, new):
        memory.hold(key, 0)
        memory.models[key].need = 100
    for at_ms, key in enumerate((shop, kept)):
        start(memory, key)
        serve(memory, key, at_ms, 1)
    memory.keep(kept, 1)
    memory.models[shop].is_single = True
    assert not memory.idle_victims(new, 10**6, 10**9)
    assert memory.make_room(new, 10**6, 10**9).unload == (kept,)
