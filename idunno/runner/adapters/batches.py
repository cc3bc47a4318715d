# Builds the batch that a Python function receives, and splits its result by row.
#
# Rule 1: the function gets a copy: it may modify its batch, and the same rows may be run again.
# Rule 2: it must return one output for each row. Nothing is guessed if it does not.
# Rule 3: pandas, torch and TensorFlow objects are duck-typed. A library is imported only on demand.
from __future__ import annotations

import base64
import dataclasses
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from copy import deepcopy
from typing import Any, Final

import msgspec
import numpy as np

from idunno.formats.typed_cells import TypedCell, encode_json, with_type
from idunno.formats.values import as_list
from idunno.inputs.arrays.typed_columns import MISSING_TEXT, OBJECT, column_type, value_type
from idunno.inputs.common.rows import Array
from idunno.inputs.images.decoding import decode
from idunno.inputs.tables.frames import Frame
from idunno.models.columns import listed
from idunno.models.kinds.interface import Form
from idunno.models.results import CellType
from idunno.models.signature import JSON, TEXT, TensorSpec
from idunno.runner.adapters.builtin_values import as_builtin
from idunno.runner.interface.outputs import Column, Columns

CHUNK_BYTES_MAX: Final = 16 * 1024 * 1024
"""The size limit of a stream's chunk as JSON. The process keeps each open stream's last chunk."""
_QUOTED: Final = re.compile(r"""(?<!\w)(['"])(.{1,1000}?)\1(?!\w)""")
_SURROGATE: Final = re.compile("[\ud800-\udfff]")


class InvalidOutput(Exception):
    """The function did not return an output for each row."""


class WrongCount(InvalidOutput):
    def __init__(self, found: int, count: int, where: str) -> None:
        got = "1 row" if count == 1 else f"{count} rows"
        super().__init__(f"predict returned {found} outputs{where}, but got {got}: it must return one for each")
        self.found = found


class MissingOutput(InvalidOutput):
    """The function returned None."""


class UnencodableOutput(InvalidOutput):
    def __init__(self, what: str) -> None:
        super().__init__(f"the model returned {what}, which JSON cannot hold: convert it in the model's code")


def batch_of(form: Form, specs: Sequence[TensorSpec], arrays: Mapping[str, Array]) -> object:
    first = arrays[specs[0].name]
    match form:
        case "array":
            return first.copy()
        case "arrays":
            return {name: array.copy() for name, array in arrays.items()}
        case "frame":
            return _frame(specs, arrays)
        case "values":
            return deepcopy(first.tolist())
        case "texts" | "bytes":
            return first.tolist()
        case _:  # "images"
            return [decode(one, "RGB") if isinstance(one, bytes) else one.copy() for one in first]


def by_column(specs: Sequence[TensorSpec], arrays: Mapping[str, Any]) -> Mapping[Any, Any]:
    """The columns of a frame, not copied."""
    if isinstance(frame := arrays[specs[0].name], Frame):
        return frame.columns
    columns = dict(arrays)
    for spec in specs:
        if spec.columns:
            columns |= zip(spec.columns, arrays[spec.name].reshape(-1, len(spec.columns)).T, strict=True)
    return columns


def column_quoted_in(message: str, specs: Sequence[TensorSpec], arrays: Mapping[str, Array]) -> str:
    """The only one of several columns with a string that the error message quotes, or ""."""
    quoted = {text for _, text in _QUOTED.findall(message)}
    cells = list(_named_cells(specs, arrays)) if quoted else []
    found = {name for name, cell in cells if isinstance(cell, str) and cell in quoted}
    return listed([str(found.pop())]) if len(found) == 1 and len(dict(cells)) > 1 else ""


def _named_cells(specs: Sequence[TensorSpec], arrays: Mapping[str, Any]) -> Iterator[tuple[str, object]]:
    for spec in specs:
        if spec.type not in (JSON, TEXT) or spec.batch_axis != 0:
            yield spec.name, None
            continue
        rows = arrays[spec.name]
        for row in rows.records() if isinstance(rows, Frame) else rows.tolist():
            if isinstance(row, dict):
                yield from row.items()
            elif isinstance(row, list):
                yield from zip(spec.columns, row, strict=False)
            else:
                yield spec.name, row


def items_of(form: Form, batch: Any) -> Sequence[object]:
    """What a `stream` generator gets for each row. A row of a table is a dict."""
    if form == "arrays":
        return [dict(zip(batch, row, strict=True)) for row in zip(*batch.values(), strict=True)]
    return list(batch.to_dict("records") if form == "frame" else batch)


def chunk_json(chunk: object) -> bytes:
    """Raises InvalidOutput."""
    content = msgspec.json.encode(_json_value(chunk), enc_hook=lambda array: array.tolist())
    if len(content) > CHUNK_BYTES_MAX:
        raise InvalidOutput(f"a chunk has more than {CHUNK_BYTES_MAX >> 20} MiB: yield smaller ones")
    return content


def _frame(specs: Sequence[TensorSpec], arrays: Mapping[str, Any]) -> object:
    import pandas

    if isinstance(frame := arrays[specs[0].name], Frame):
        return frame.to_pandas()
    columns: dict[str, Any] = {}
    for spec in specs:
        array = arrays[spec.name].copy()
        if spec.columns:
            columns |= dict(zip(spec.columns, array.reshape(len(array), -1).T, strict=True))
        else:
            columns[spec.name] = array if array.ndim == 1 else list(array)
    return pandas.DataFrame(columns)


def row_labels(result: Any, given: Any) -> Array | None:
    """The position in the input of each label of a pandas object; after `groupby().rolling()`, of
    its last levels. `given`: the input's own index, if it has one. Raises InvalidOutput."""
    levels = 1 if given is None else given.nlevels
    if not hasattr(result, "iloc") or result.index.nlevels < levels:
        return None
    index = result.index.droplevel(list(range(result.index.nlevels - levels)))
    if given is None:
        return np.asarray(index) if index.dtype.kind == "i" else None
    if given.is_unique:
        return np.asarray(given.get_indexer(index))
    if not index.equals(given) and index.value_counts().to_dict() == given.value_counts().to_dict():
        raise InvalidOutput("the outputs are in another order, and the input's index has duplicates: keep its order")
    return None


def is_permuted(labels: Array, count: int) -> bool:
    """Whether these are the positions 0 to `count` in another order."""
    if len(labels) != count or (labels[1:] > labels[:-1]).all():
        return False
    return np.array_equal(np.sort(labels), np.arange(count))


def columns_of(result: Any, count: int, *, typed: bool = False) -> Columns:
    """What the function returned for `count` rows. `typed`: with a TypedCell for each value whose
    type JSON lacks. Raises InvalidOutput."""
    column = _typed_column if typed else _column
    if result is None:
        raise MissingOutput("predict returned None: it must return an output for each row")
    if hasattr(result, "columns") and hasattr(result, "iloc"):
        is_floats = {getattr(dtype, "char", "") for dtype in result.dtypes} in ({"f"}, {"d"})  # each Series is slow
        result = dict(zip(result.columns, result.to_numpy().T, strict=True) if is_floats else result.items())
    elif isinstance(result, tuple) and result and all(np.ndim(_unwrap(part)) for part in result if part is not None):
        result = dict(zip(getattr(result, "_fields", (f"output_{i}" for i in range(len(result)))), result, strict=True))
    if isinstance(result, Mapping) and result:
        return {str(name): column(part, count, f" for {name}" if name != "" else "") for name, part in result.items()}
    return {"": column(result, count, "")}


def _typed_column(part: Any, count: int, where: str) -> Column:
    """One output, whose cells have the type of its array or Series, or else their own."""
    dtype: Any = getattr(part, "dtype", None)
    cell_type = column_type(dtype)
    if hasattr(dtype, "ordered"):
        names = _typed_column(dtype.categories, len(dtype.categories), where)
        own = next((name.type for name in names if type(name) is TypedCell), CellType(""))
        cell_type = CellType(own.name, own.zone, encode_json(names), bool(dtype.ordered))
    if cell_type is not None:
        return with_type(cell_type, as_list(_column(part, count, where)))
    cells = _column(part, count, where, _typed_value)
    pandas_type = str(dtype) if isinstance(cells, list) and hasattr(part, "iloc") else ""
    if pandas_type == "object":
        return [TypedCell(OBJECT, cell) if cell is None or isinstance(cell, int | float) else cell for cell in cells]
    if pandas_type == MISSING_TEXT.name:
        return [cell if type(cell) is str else TypedCell(MISSING_TEXT, cell) for cell in cells]
    return cells


def _column(part: Any, count: int, where: str, convert: Callable[[Any], Any] | None = None) -> Column:
    """One output: an array of numbers, or a list of what `convert` makes of each row."""
    convert = convert or _json_value
    part = _unwrap(part)
    if isinstance(part, tuple | Iterator):
        part = list(part)
    if not (isinstance(part, list) or (isinstance(part, np.ndarray) and part.ndim)):
        if count == 1:  # the result of squeeze() on one row
            return [convert(part)]
        raise InvalidOutput(f"predict returned one {type(part).__name__}{where}, but got {count} rows")
    if len(part) != count:
        raise WrongCount(len(part), count, where)
    if isinstance(part, np.ndarray) and part.dtype.kind in "biuf":
        return part.copy()  # the function may reuse its array
    if isinstance(part, np.ndarray) and part.ndim == 1 and part.dtype.kind in "OU":
        part = part.tolist()
    if set(map(type, part)) == {str} and "".join(set(part)).isascii():  # labels, in a tenth of the time
        return list(part)
    return list(map(convert, part))


def _unwrap(value: Any) -> Any:
    """A tensor, a column of pandas or a sparse matrix as an array; other values as built-ins."""
    if hasattr(value, "detach"):
        value = value.detach().cpu()
        value = value.float() if "bfloat16" in str(value.dtype) else value  # numpy has none
    if hasattr(value, "iloc") and hasattr(type(value), "hasnans") and value.dtype.kind in "iub" and value.hasnans:
        return value.to_numpy(object)  # floats would round large integers
    for method in ("numpy", "toarray", "to_numpy", "__array__"):
        if hasattr(value, method) and not isinstance(value, np.generic):
            return np.asarray(getattr(value, method)())
    return as_builtin(value)


def _typed_value(value: Any) -> Any:
    """An output as a JSON value with TypedCells. Raises InvalidOutput."""
    if type(value) in (str, int, float, dict, list) or (cell_type := value_type(value)) is None:
        return _json_value(value, _typed_value)
    plain = _json_value(value)
    return None if plain is None else TypedCell(cell_type, plain)


def _json_value(value: Any, convert: Callable[[Any], Any] | None = None) -> Any:
    """An output as a JSON value, in which numeric arrays may remain. `convert` takes its place for
    the values inside. Raises InvalidOutput."""
    if type(value) is str and not value.isascii() and _SURROGATE.search(value):
        raise UnencodableOutput("a string with a lone surrogate")
    if value is None or type(value) in (str, int, float, bool):
        return value
    convert = convert or _json_value
    if isinstance(value, list | tuple):
        return list(map(convert, value))
    if isinstance(value, Mapping):
        return {str(name): convert(item) for name, item in value.items()}
    if isinstance(value, bytes | bytearray):
        return base64.b64encode(value).decode()
    if hasattr(value, "model_dump"):  # pydantic
        return convert(value.model_dump())
    if hasattr(value, "__fields_set__"):  # pydantic 1
        return convert((fields := value.dict()).get("__root__", fields))
    if dataclasses.is_dataclass(value):
        return {field.name: convert(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if type(value).__name__ in ("NAType", "NaTType"):  # pandas' missing values
        return None
    cls = type(value)
    value = value if getattr(value, "tzinfo", None) else _unwrap(value)  # numpy has no time zones
    if isinstance(value, np.ndarray | np.generic):
        if value.dtype.kind in "biuf":
            return value.copy()
        return convert(value.astype(str).tolist() if value.dtype.kind == "M" else value.tolist())
    if type(value) is not cls:
        return convert(value)
    try:
        return msgspec.to_builtins(value.isoformat() if hasattr(value, "isoformat") else value)
    except TypeError:
        raise UnencodableOutput(f"a value of type {cls.__name__}") from None
