"""Chooses the Python for a version's packages, among those that its deployer allows."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.base.text import one_line, some_of
from idunno.base.version import NODE_PYTHON
from idunno.models.known.pythons import in_order, latest_release
from idunno.models.requirements import excludes_python
from idunno.models.requirements.lines import name_of
from idunno.models.requirements.python_choice import PythonChoice
from idunno.worker.environments.preferences import Ranking, Wanted
from idunno.worker.environments.resolver import Outranked
from idunno.worker.environments.wheel_lists import Wheel
from idunno.worker.environments.wheel_tags import can_install
from idunno.worker.hosting.model_code import Unresolvable

NODES_PYTHON: Final = "it is the nodes' own"


def narrowed(choice: PythonChoice, wanted: Wanted, wheels: Collection[str]) -> PythonChoice:
    """With what the lock, the markers and the model's own `wheels` allow, in the order of
    preference. A limit that would leave none does not count."""
    lock = wanted.options.lock
    limits: dict[str, Callable[[str], bool]] = {
        f"{lock.name if lock else ''} is for it": lambda one: not (lock and lock.mismatch(latest_release(one))),
        "the markers of its requirements are for it": lambda one: (
            not excludes_python(wanted.lines, latest_release(one))
        ),
        "its own wheels are for it": lambda one: all(_has_one_for(files, one) for files in _by_package(wheels)),
    }
    allowed, why = in_order(choice.allowed), choice.why
    for reason, holds in limits.items():
        if (left := tuple(filter(holds, allowed))) and left != allowed:
            allowed, why = left, why if left[0] == allowed[0] else reason
    is_default = allowed[0] == NODE_PYTHON and choice.allowed != (NODE_PYTHON,)
    return PythonChoice(allowed, NODES_PYTHON if is_default else why)


def _by_package(wheels: Iterable[str]) -> Iterable[list[str]]:
    found = defaultdict[str, list[str]](list)
    for file in wheels:
        found[name_of(file.partition("-")[0])].append(file)
    return found.values()


def _has_one_for(files: Sequence[str], python: str) -> bool:
    return any(can_install(file, python) for file in files)


async def first_that_resolves(
    choice: PythonChoice, resolve: Callable[[str, tuple[str, ...]], Awaitable[list[Wheel]]]
) -> tuple[str, str, list[Wheel]]:
    """The Python, its reason and its wheels. `resolve` gets a Python, and those that it may prefer
    to that one. Raises the first failure if all fail, and at once one that is the worker's."""
    pythons, why, is_ranked = choice.allowed, choice.why, False
    failures: list[Unresolvable] = []
    while pythons:
        python, others = pythons[0], pythons[1:]
        try:
            return python, why, await resolve(python, () if is_ranked else others)
        except Outranked as outranked:
            pythons, is_ranked = tuple(one for one in outranked.ranking.pythons if one in pythons), True
            if pythons and pythons[0] != python:
                why = _why_ranked(outranked.ranking)
        except Unresolvable as failure:
            failures.append(failure)
            pythons, why = others, f"its packages cannot be installed for Python {python}"
    raise failures[0] if failures else ModelFailed("pip has named no Python to try: deploy again")


def _why_ranked(ranking: Ranking) -> str:
    if not ranking.lacking:
        return "it has the nearest releases to its pins"
    return f"it is the newest with a wheel that works for {one_line(some_of(ranking.lacking, 3), characters_max=150)}"
