"""The names by which the core, and other releases, reach the runtimes."""

from __future__ import annotations

import subprocess
import sys
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from symtable import symtable

import pytest

from idunno.models.kinds import select
from idunno.models.kinds.repositories import Choices
from idunno.plugins.runtimes import registry
from idunno.plugins.runtimes.export.plans import text_export, text_side_export
from tests.unit.plugins.runtimes.repositories import CLIP, IMAGES, TEXT, repository

SPEECH = {"config.json": {"model_type": "whisper"}, "tokenizer.json": {}, "model.safetensors": None}
CONVERSIONS = {
    "idunno.runtimes.export.text:hidden": lambda: text_export(repository(TEXT), "hidden")[1],
    "idunno.runtimes.export.text_side:convert": lambda: text_side_export(repository(TEXT | {"config.json": CLIP}))[1],
    "idunno.runtimes.export.images:classifier": lambda: select(repository(IMAGES), Choices())[1].conversion,
    "idunno.runtimes.whisper.convert:convert": lambda: select(repository(SPEECH), Choices())[1].conversion,
}
"""By the string that 0.8.0 sends, stores and imports."""


def is_defined(where: str) -> bool:
    """Without an import, since a conversion's libraries may be missing."""
    module, _, name = where.partition(":")
    source = Path(find_spec(module).origin).read_text()
    return name in symtable(source, module, "exec").get_identifiers()


@pytest.mark.parametrize("released", CONVERSIONS)
def test_a_conversion_travels_under_its_released_name(released: str) -> None:
    assert CONVERSIONS[released]().function == released
    assert is_defined(registry.locate_conversion(released))


def test_the_conversion_of_another_package_is_imported_as_it_is_named() -> None:
    assert registry.locate_conversion("tool.export:convert") == "tool.export:convert"


def test_each_function_of_the_registry_exists() -> None:
    named = [one.args[0] for one in vars(registry).values() if isinstance(one, partial)]
    assert named
    assert [where for where in named if not is_defined(f"idunno.plugins.runtimes.{where}")] == []


def test_recognising_a_model_loads_neither_numpy_nor_the_runner() -> None:
    code = """
import sys
from idunno.models.kinds import BUILT_IN, kind
import idunno.plugins.runtimes.releases.find
for name in BUILT_IN:
    kind(name)
print([name for name in ("numpy", "idunno.runner", "idunno.inputs") if name in sys.modules])
"""
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "[]\n"
