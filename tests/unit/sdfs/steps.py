# One story again and again, struck at another step each time.
from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Coroutine
from typing import Any

from tests.support.seeds import SHARE
from tests.unit.sdfs.world import Node, run


class Steps:
    """The steps of one run, of which number `at` is struck (None: none is)."""

    def __init__(self, at: int | None) -> None:
        self._at = at
        self.kinds: list[tuple[str, str, str]] = []

    def strikes(self, node: Node, doing: str, path: str) -> bool:
        """To be asked by `World.before`: whether this is the step."""
        role = "leader" if node.id == node.world.leader else "other"
        self.kinds.append((role, doing, path.partition("/")[0]))
        return len(self.kinds) - 1 == self._at

    def one_of_each(self) -> list[int]:
        """A step of each kind: of one the first, of the next the second, and so on, so that they
        lie all over the story."""
        found = defaultdict[tuple[str, str, str], list[int]](list)
        for step, kind in enumerate(self.kinds):
            found[kind].append(step)
        return [steps[number % len(steps)] for number, steps in enumerate(found.values())]


def strike_each(story: Callable[[Steps], Coroutine[Any, Any, None]], *, kind: bool = False) -> None:
    """`story` in peace, then struck at one step of each kind: who does it, what, and to which of
    its directories. A long search strikes each step, except where that is dear (`kind`)."""
    peace = Steps(None)
    run(lambda: story(peace))
    assert peace.kinds, "nothing was told"
    for at in peace.one_of_each() if kind or SHARE < 1 else range(len(peace.kinds)):
        steps = Steps(at)
        run(lambda steps=steps: story(steps))  # type: ignore[misc]
        assert steps.kinds[at] == peace.kinds[at], "the same story went another way"
