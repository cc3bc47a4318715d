# Builds the batch that a Python function receives, and splits its result by row.
#
# Rule 1: the function gets a copy: it may modify its batch, and the same rows may be run again.
# Rule 2: it must return one output for each row. Nothing is guessed if it does not.
# Rule 3: pandas, torch and TensorFlow objects are duck-typed. A library is imported only on demand.
from __future__ import annotations

import base64
import dataclasses
import re
from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy
from typing import Any, Final

import msgspec
import numpy as np

from idunno.inputs.common.rows import Array
from idunno.inputs.images.decoding import decode
from idunno.inputs.tables.frames import Frame
from idunno.models.columns import listed
from idunno.models.kinds.interface import Form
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
        case _:  # IMAGE_FORMS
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


def row_labels(result: Any) -> Array | None:
    """The integers in the index of a pandas object; after `groupby().rolling()`, its last level."""
    if not hasattr(result, "iloc"):
        return None
    index = result.index.get_level_values(-1)
    return np.asarray(index) if index.dtype.kind == "i" else None


def is_permuted(result: Any, count: int) -> bool:
    """Whether this is a pandas object with the labels 0 to `count` in another order."""
    labels = row_labels(result) if count > 1 else None
    if labels is None or len(labels) != count or (labels[1:] > labels[:-1]).all():
        return False
    return np.array_equal(np.sort(labels), np.arange(count))


def columns_of(result: Any, count: int) -> Columns:
    """What the function returned for `count` rows. Raises InvalidOutput."""
    if result is None:
        raise MissingOutput("predict returned None: it must return an output for each row")
    if hasattr(result, "columns") and hasattr(result, "iloc"):
        result = dict(result.items())
    elif isinstance(result, tuple) and result and all(np.ndim(_unwrap(part)) for part in result if part is not None):
        result = dict(zip(getattr(result, "_fields", (f"output_{i}" for i in range(len(result)))), result, strict=True))
    if isinstance(result, Mapping) and result:
        return {str(name): _column(part, count, f" for {name}" if name != "" else "") for name, part in result.items()}
    return {"": _column(result, count, "")}


def _column(part: Any, count: int, where: str) -> Column:
    part = _unwrap(part)
    if isinstance(part, tuple | Iterator):
        part = list(part)
    if not (isinstance(part, list) or (isinstance(part, np.ndarray) and part.ndim)):
        if count == 1:  # the result of squeeze() on one row
            return [_json_value(part)]
        raise InvalidOutput(f"predict returned one {type(part).__name__}{where}, but got {count} rows")
    if len(part) != count:
        raise WrongCount(len(part), count, where)
    if isinstance(part, np.ndarray) and part.dtype.kind in "biuf":
        return part.copy()  # the function may reuse its array
    if isinstance(part, np.ndarray) and part.ndim == 1 and part.dtype.kind in "OU":
        part = part.tolist()
    if set(map(type, part)) == {str} and "".join(set(part)).isascii():  # labels, in a tenth of the time
        return list(part)
    return list(map(_json_value, part))


def _unwrap(value: Any) -> Any:
    """A tensor, a column of pandas or a sparse matrix as an array; other values as built-ins."""
    if hasattr(value, "detach"):
        value = value.detach().cpu()
        value = value.float() if "bfloat16" in str(value.dtype) else value  # numpy has none
    if hasattr(value, "iloc") and getattr(value, "hasnans", False) and value.dtype.kind in "iub":
        return value.to_numpy(object)  # floats would round large integers
    for method in ("numpy", "toarray", "to_numpy", "__array__"):
        if hasattr(value, method) and not isinstance(value, np.generic):
            return np.asarray(getattr(value, method)())
    return as_builtin(value)


def _json_value(value: Any) -> Any:
    """An output as a JSON value, in which numeric arrays may remain. Raises InvalidOutput."""
    if type(value) is str and not value.isascii() and _SURROGATE.search(value):
        raise UnencodableOutput("a string with a lone surrogate")
    if value is None or type(value) in (str, int, float, bool):
        return value
    if isinstance(value, list | tuple):
        return list(map(_json_value, value))
    if isinstance(value, Mapping):
        return {str(name): _json_value(item) for name, item in value.items()}
    if isinstance(value, bytes | bytearray):
        return base64.b64encode(value).decode()
    if hasattr(value, "model_dump"):  # pydantic
        return _json_value(value.model_dump())
    if hasattr(value, "__fields_set__"):  # pydantic 1
        return _json_value((fields := value.dict()).get("__root__", fields))
    if dataclasses.is_dataclass(value):
        return {field.name: _json_value(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if type(value).__name__ in ("NAType", "NaTType"):  # pandas' missing values
        return None
    cls = type(value)
    value = value if getattr(value, "tzinfo", None) else _unwrap(value)  # numpy has no time zones
    if isinstance(value, np.ndarray | np.generic):
        if value.dtype.kind in "biuf":
            return value.copy()
        return _json_value(value.astype(str).tolist() if value.dtype.kind == "M" else value.tolist())
    if type(value) is not cls:
        return _json_value(value)
    try:
        return msgspec.to_builtins(value.isoformat() if hasattr(value, "isoformat") else value)
    except TypeError:
        raise UnencodableOutput(f"a value of type {cls.__name__}") from None
