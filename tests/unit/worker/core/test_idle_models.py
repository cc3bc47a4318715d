"""Which idle models stay loaded."""

from __future__ import annotations

from idunno.worker.core.idle_models import IDLE_MIN_MS, PLAIN, SPARES_MAX, IdleModels, Spare, is_quick
from idunno.worker.core.model_memory import ModelMemory
from tests.unit.worker.core.support import serve, start


def loaded(spares: dict[str, Spare | None], budget: int = 0) -> tuple[ModelMemory, IdleModels]:
    memory = ModelMemory(1 << 40, strict=False)
    idle = IdleModels(memory, budget, frozenset)
    for at, (name, spare) in enumerate(spares.items()):
        memory.hold((name, 1), 0)
        start(memory, (name, 1))
        serve(memory, (name, 1), at, 10)
        idle.set_spare((name, 1), spare)
    return memory, idle


def names(idle: IdleModels, now_ms: int) -> str:
    return "".join(name for name, _ in idle.surplus(now_ms))


def test_models_within_the_budget_stay_and_slow_kept_or_busy_ones_do_not_count() -> None:
    memory, idle = loaded(dict.fromkeys("abcd", PLAIN) | {"s": None}, budget=2)
    assert names(idle, 10) == "abcd"
    memory.keep(("a", 1), 1)
    assert names(idle, 10) == "bcd"
    assert memory.begin(("b", 1), 10)
    assert names(idle, 10**9) == ""


def test_a_model_that_is_called_regularly_is_not_unloaded_between_its_calls() -> None:
    memory, idle = loaded({"a": PLAIN})
    memory.on_asked(("a", 1), 0)
    assert [names(idle, at) for at in (IDLE_MIN_MS - 1, IDLE_MIN_MS)] == ["", "a"]
    memory.on_asked(("a", 1), 240_000)
    assert [names(idle, at) for at in (700_000, 720_000)] == ["", "a"]
    memory.on_asked(("a", 1), 10**9)
    assert names(idle, 10**9 + 600_000) == "a"


def test_the_next_version_of_a_model_in_use_is_preloaded() -> None:
    memory, idle = loaded({"a": PLAIN})
    memory.on_asked(("a", 1), 5)
    for key in ("a", 2), ("b", 1):
        memory.hold(key, 0)
        idle.set_spare(key, PLAIN)
    assert (idle.may_preload(("a", 2), 10), idle.may_preload(("b", 1), 10)) == (True, False)


def test_only_models_that_can_have_a_spare_are_unloaded() -> None:
    groups = ["xy", "abc", "def", "ghi", "jklm"]
    _, idle = loaded({name: Spare("sklearn", group, 2) for group in groups for name in group})
    assert names(idle, 100) == "".join(groups[1 : 1 + SPARES_MAX])
    for name in "abc":
        assert "j" not in names(idle, 100)
        idle.set_spare((name, 1), None)
    assert names(idle, 100) == "defghijklm"


def test_a_load_is_quick_only_if_it_was_timed_and_its_files_are_small() -> None:
    assert [is_quick(*one) for one in ((20, 1000), (0, 1000), (300, 1000), (20, 10**8))] == [True, False, False, False]
