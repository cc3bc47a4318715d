# What `idunno` offers by name: to users who press Tab, to programs, and to type checkers.
from __future__ import annotations

import inspect
import subprocess
import sys
import typing
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

import idunno
from idunno.client import api, public, sync


def test_idunno_lists_what_it_offers_and_nothing_else() -> None:
    assert {"connect", "connect_async", "Cluster", "Job", "JobInfo", "NotFound"} <= set(dir(idunno))
    assert set(dir(idunno)) == {"__version__", *public.__all__}
    for name in dir(idunno):
        assert getattr(idunno, name) is not None
    with pytest.raises(AttributeError, match="no attribute 'conect'"):
        idunno.conect  # type: ignore[attr-defined]  # noqa: B018
    assert (Path(idunno.__file__).parent / "py.typed").exists()


def test_help_begins_with_an_example() -> None:
    assert idunno.__doc__ is not None
    assert "with idunno.connect() as cluster:" in idunno.__doc__


def test_importing_idunno_is_light_and_so_is_a_look_for_a_module_of_it() -> None:
    heavy = ("asyncio", "msgspec", "numpy")
    program = (
        "import sys, idunno; hasattr(idunno, 'worker'); from idunno import base;"
        f"print([name for name in sys.modules if name.split('.')[0] in {heavy}])"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


def parts(hint: object) -> Iterator[object]:
    """The types that an annotation is made of."""
    yield hint
    for part in typing.get_args(hint):
        yield from parts(part)


@pytest.mark.parametrize("kind", [sync.Cluster, sync.Job, api.Cluster, api.Job])
def test_what_a_method_takes_and_gives_has_a_public_name(kind: type) -> None:
    offered = {getattr(public, name) for name in public.__all__}
    for name, method in inspect.getmembers(kind, inspect.isfunction):
        if name.startswith("_"):
            continue
        for hint in typing.get_type_hints(method).values():
            for part in parts(hint):
                if getattr(part, "__module__", "").startswith("idunno.") and isinstance(part, type):
                    assert part in offered, f"{kind.__name__}.{name}: {part}"


def test_every_field_of_an_answer_has_a_public_name_too() -> None:
    offered = [getattr(public, name) for name in public.__all__]
    for struct in offered:
        if isinstance(struct, type) and issubclass(struct, msgspec.Struct):
            for hint in typing.get_type_hints(struct).values():
                for part in parts(hint):
                    if isinstance(part, type) and issubclass(part, msgspec.Struct):
                        assert part in offered, f"{struct.__name__}: {part}"
