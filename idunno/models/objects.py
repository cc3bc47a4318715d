"""What is stored beside the pickle of a deployed object: the types of its example, but no row."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Final, Literal, TypeAlias, TypeVar

import msgspec

from idunno.base.errors import InvalidArgument

NAME: Final = "idunno-object.json"
PYTHON: Final = f"{sys.version_info.major}.{sys.version_info.minor}"
DATE: Final = "date"
"""Stands for pandas' type of a column of `datetime.date` objects."""

T = TypeVar("T")
Container: TypeAlias = Literal["pandas", "polars", "numpy", "scipy", "list"]


class ExampleColumn(msgspec.Struct, frozen=True):
    name: str | int
    type: str  # as in a signature's Column; "": the input decides
    dtype: str  # its name in the example's library
    levels: tuple[str | int | float | bool, ...] = ()  # of a categorical, only if the model depends on their order
    ordered: bool = False


class SavedObject(msgspec.Struct, frozen=True):
    container: Container
    form: Literal["frame", "array", "texts", "values"]
    columns: tuple[ExampleColumn, ...] = ()  # of a frame
    dtype: str = ""  # of an array
    shape: tuple[int, ...] = ()  # of an array's row
    transform_output: str = "default"  # as in `sklearn.set_config`
    python: str = ""
    code: tuple[str, ...] = ()  # the functions that the pickle holds as bytecode of that Python
    has_gaps: bool = False  # the example has missing numbers, which a sparse matrix would leave out


class _Code(msgspec.Struct):
    """All that a node reads of a SavedObject, which may be large."""

    python: str = ""
    code: msgspec.Raw = msgspec.Raw(b"[]")


def of_folder(folder: Path) -> SavedObject | None:
    """None for a model that was deployed from files. Raises InvalidArgument."""
    try:
        return _decoded((folder / NAME).read_bytes(), SavedObject)
    except FileNotFoundError:
        return None


def python_of_code(content: bytes) -> str:
    """That of its functions; "" if it has none. Raises InvalidArgument."""
    saved = _decoded(content, _Code)
    return "" if bytes(saved.code) == b"[]" else saved.python


def _decoded(content: bytes, form: type[T]) -> T:
    try:
        return msgspec.json.decode(content, type=form)
    except msgspec.DecodeError as error:
        raise InvalidArgument(f"{NAME} is damaged ({error}): deploy the object again") from None
