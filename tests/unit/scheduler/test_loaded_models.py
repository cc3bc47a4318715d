"""What people are told about models that do not fit into the memory of the workers."""

from __future__ import annotations

from idunno.base.ids import NodeId
from idunno.scheduler.core.common.messages import LoadedModel
from idunno.scheduler.state.loaded_models import loaded_on, waits_for_memory
from tests.unit.scheduler.sharing import MB, Model, Sharing


def a_world(memory: int, workers: int = 2) -> Sharing:
    world = Sharing({name: Model(name, load_ms=1_500) for name in ("cnn", "digits")})
    for number in range(workers):
        world.add_worker(f"n{number}", memory * MB)
    for model in world.models:
        world.submit(f"job-{model}", model, 10_000, 100)
    return world


def test_nothing_is_said_where_all_models_fit() -> None:
    world = a_world(1_000)
    world.run(20_000)
    assert [waits_for_memory(world.dispatch, model, 1) for model in world.models] == ["", ""]
    assert loaded_on(world.dispatch, NodeId("n0")) == ["cnn", "digits"]


def test_models_that_take_turns_are_named_with_their_workers_the_limit_and_what_would_help() -> None:
    world = a_world(120)
    world.run(20_000)
    said = waits_for_memory(world.dispatch, "digits", 1)
    assert said.startswith("models take turns, because they do not fit together into 120 MB (running now: n")
    assert " for digits, n" in said
    assert said.endswith(" for cnn); more memory (model_memory in node.toml) or another worker would help")


def test_who_waits_for_a_load_hears_where_it_happens_and_how_long_it_took_last_time() -> None:
    world = a_world(1_000, workers=1)
    world.run(700)
    assert waits_for_memory(world.dispatch, "digits", 1) == "n0 is loading digits"
    world = a_world(120, workers=1)
    found = set()
    for at_ms in range(0, 60_000, 100):
        world.run(at_ms)
        found.add(waits_for_memory(world.dispatch, "digits", 1))
    assert "n0 is loading digits, which took 1.5 s last time" in found


def test_a_model_without_work_waits_for_nothing() -> None:
    world = a_world(120)
    assert waits_for_memory(world.dispatch, "other", 1) == ""


def test_the_memory_in_use_is_that_of_all_processes() -> None:
    turns, node = a_world(1_000).dispatch.switching, NodeId("n0")
    loaded = [LoadedModel("cnn", 1, 100, 1, processes=3), LoadedModel("digits", 1, 50, 1, is_gone=True)]
    turns.on_poll(node, loaded, [], 0, memory=1_000, room=700)
    assert turns.loaded_view(node).used == 300
