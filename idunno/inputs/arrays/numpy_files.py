# Reads numpy's .npy and .npz files.
#
# Rule 1: objects are never unpickled: that would run the sender's code.
from __future__ import annotations

import io
import mmap
import sys
import zipfile
import zlib
from collections.abc import Mapping, Sequence
from tokenize import TokenError
from typing import IO, Final

import numpy as np

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.column_matching import bare_name
from idunno.inputs.common.decompression import DOCUMENT_BYTES_MAX, read_all
from idunno.inputs.common.rows import ROWS_MAX, Array, Budget, Chunk, Reader
from idunno.inputs.common.shapes import fitted, is_one_row
from idunno.inputs.tables.objects import Objects, TableRow
from idunno.models.columns import listed
from idunno.models.plans import Index, Plan
from idunno.models.signature import IMAGE, Signature, TensorSpec

PART_BYTES: Final = 4 * 1024 * 1024
"""Of a part in the index: half a block of the file store."""
PARTS_MAX: Final = 1_000
"""Their index takes less than half of a plan."""
_DAMAGE_ERRORS: Final = (
    *(ValueError, OSError, EOFError, SyntaxError, TypeError, OverflowError, RecursionError, KeyError, MemoryError),
    *(TokenError, zipfile.BadZipFile, zlib.error, NotImplementedError),
)
"""What numpy raises for files that are truncated or forged."""


class Arrays(Reader):
    """Rows along the first axis of one array, or of one for each input."""

    def __init__(self, arrays: dict[str, Array], signature: Signature) -> None:
        self._objects: Objects | None = None
        bases: list[object] = [array.base for array in arrays.values()]
        self._maps = [base for base in bases if isinstance(base, mmap.mmap)]
        for name, array in arrays.items():
            _check_array(name, array)
        if len(signature.inputs) == len(arrays) > 1:
            arrays = _batch_axis_first(arrays, signature.inputs)
        elif len(signature.inputs) == 1:
            spec = signature.inputs[0]
            (array,) = arrays.values()
            if array.dtype.names is None and is_one_row(array.shape, spec.row_shape):
                arrays = {"": array[np.newaxis]}
            elif not array.ndim:
                raise InvalidArgument(f"the array has a single value, the model's input is {spec}")
            else:
                arrays = _batch_axis_first(arrays, signature.inputs)
                if spec.batch_axis and arrays[""] is array and is_one_row(array.shape, spec.shape):
                    self.note = f"the first axis of the array was read as the batch axis, the model's input is {spec}"
            # Table rows that do not fit get row errors, as for any other model.
            are_images = spec.meaning == IMAGE and array.ndim > 2
            if are_images and fitted(arrays[""].shape[1:], spec.row_shape) is None:
                raise InvalidArgument(
                    f"the array has shape {list(array.shape)}, the model's input is {spec}: arrays are not preprocessed, so "
                    "send the images themselves"
                )
            if array.dtype.kind in "iu" and spec.type.startswith("float") and spec.meaning == IMAGE:
                raise InvalidArgument(
                    f"the array has integers, the model's input is {spec}: arrays are not preprocessed, so send the "
                    "images themselves, or floats in the range that the model expects"
                )
        lengths = _lengths(arrays)
        if len(set(lengths.values())) > 1:
            raise InvalidArgument(f"the arrays have different numbers of rows: {lengths}")
        self._arrays, self._count = arrays, min(lengths.values())
        if not 0 < self._count <= ROWS_MAX:
            raise InvalidArgument(f"the array has {self._count} rows: 1 to {ROWS_MAX} are read")
        names = next(iter(arrays.values())).dtype.names
        if names is not None:
            self._objects = Objects(list(map(TableRow, _records(next(iter(arrays.values()))[:1]))), signature)
            self.note = self._objects.note
            fields = next(iter(arrays.values())).dtype
            kinds = [fields[name].base for name in self._objects.keys if name in names]
        else:
            kinds = [array.dtype for array in arrays.values()]
        self.types = tuple(kind.name if kind.kind in "biuf" else "" for kind in kinds)
        """Numpy's type of each column or array that the model gets."""

    def count(self) -> int:
        return self._count

    def plan(self) -> Plan:
        """An index, if the rows follow each other in a .npy file."""
        rows, *others = self._arrays.values()
        if others or not isinstance(rows, np.memmap) or not rows.flags.c_contiguous or not rows.nbytes:
            return Plan()
        row_bytes = rows.nbytes // self._count
        step = -(-max(PART_BYTES, rows.nbytes // PARTS_MAX) // row_bytes)
        firsts = [*range(0, self._count, step), self._count]
        offsets = [rows.offset + first * row_bytes for first in firsts]
        return Plan(index=Index(firsts, offsets, [(0, rows.offset + row_bytes)]))  # opening reads the first row

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        for mapped in self._maps:  # else every row that was read would stay in the resident memory
            mapped.madvise(mmap.MADV_DONTNEED)
        ids = range(first, min(last, self._count))
        parts = {name: np.asarray(array[first:last]) for name, array in self._arrays.items()}
        if any(not _is_text(part) for part in parts.values() if part.dtype.kind == "U"):
            raise InvalidArgument("the array holds characters that do not exist: it is damaged")
        if self._objects is not None:
            (part,) = parts.values()
            return Chunk(ids, [self._objects.to_row(record) for record in _records(part)], origin=self.origin)
        if len(parts) == 1:
            return Chunk(ids, next(iter(parts.values())), origin=self.origin)
        rows = [dict(zip(parts, row, strict=True)) for row in zip(*parts.values(), strict=True)]
        return Chunk(ids, rows, origin=self.origin)

    def close(self) -> None:
        self._arrays = {}
        self._maps = []


def _lengths(arrays: Mapping[str, Array]) -> dict[str, int]:
    return {name: len(array) if array.ndim else 0 for name, array in arrays.items()}


def _batch_axis_first(arrays: dict[str, Array], specs: Sequence[TensorSpec]) -> dict[str, Array]:
    """The arrays with the batch axis first. A model may have another batch axis, and programs save
    what they pass to it. Raises InvalidArgument if that is ambiguous."""
    moved = dict(arrays)
    for spec, (name, array) in zip(specs, arrays.items(), strict=True):
        if spec.batch_axis and array.ndim == len(spec.shape):
            moved[name] = np.moveaxis(array, spec.batch_axis, 0)

    def fit(some: Mapping[str, Array]) -> bool:
        rows = (fitted(array.shape[1:], spec.row_shape) for spec, array in zip(specs, some.values(), strict=True))
        return len(set(_lengths(some).values())) == 1 and None not in rows

    if all(moved[name] is array for name, array in arrays.items()) or not fit(moved):
        return arrays
    if not fit(arrays):
        return moved
    if len(specs) > 1:
        raise InvalidArgument(
            f"the rows may be on the first axis of each array, or where the model has them: "
            f"{', '.join(map(str, specs))}. Write one object per row, as .jsonl"
        )
    return arrays


def _check_array(name: str, array: Array) -> None:
    what = f"the array {name}" if name else "the array"
    kinds = [array.dtype[field].base for field in array.dtype.names] if array.dtype.names else [array.dtype]
    if any(kind.kind not in "biufUS" for kind in kinds):
        raise InvalidArgument(f"{what} is of {array.dtype}: only numbers and text are read")


def _is_text(array: Array) -> bool:
    """Whether a string array has only valid code points: others crash Python."""
    if not array.size or not array.dtype.itemsize:
        return True
    codes = np.ascontiguousarray(array).view(np.dtype("u4").newbyteorder(array.dtype.byteorder))
    return bool(codes.max() <= sys.maxunicode)


def _records(array: Array) -> list[dict[str, object]]:
    """The rows of an array with named fields."""
    names = array.dtype.names or ()
    return [dict(zip(names, row, strict=True)) for row in array.reshape(-1).tolist()]


def npy(path: str | None, file: IO[bytes], signature: Signature) -> Arrays:
    """`path`: the array is a file of its own, and is memory-mapped."""
    try:
        if path is None:
            array = np.load(io.BytesIO(read_all(file, "array", "store it uncompressed")), allow_pickle=False)
        else:
            array = np.load(path, mmap_mode="r", allow_pickle=False)
    except _DAMAGE_ERRORS as error:
        raise InvalidArgument(f"the input is not a readable .npy array: {_reason(error)}") from error
    finally:
        file.close()
    return Arrays({"": array}, signature)


def npz(file: IO[bytes], signature: Signature) -> Arrays:
    try:
        with zipfile.ZipFile(file) as archive:
            if sum(member.file_size for member in archive.infolist()) > DOCUMENT_BYTES_MAX:
                raise InvalidArgument(f"the .npz file has more than {DOCUMENT_BYTES_MAX >> 20} MiB: use .npy")
        file.seek(0)
        with np.load(file, allow_pickle=False) as content:
            found = {name: content[name] for name in content.files}
        if not all(isinstance(array, np.ndarray) for array in found.values()):
            raise InvalidArgument("the .npz file holds something other than arrays")
        return Arrays(_select_arrays(found, signature), signature)
    except _DAMAGE_ERRORS as error:
        if isinstance(error, InvalidArgument):
            raise
        raise InvalidArgument(f"the input is not a readable .npz file: {_reason(error)}") from error
    finally:
        file.close()


def _reason(error: Exception) -> str:
    if "allow_pickle" in str(error) or "Python objects" in str(error):
        return "it holds Python objects: save numbers (astype(float)) or text (astype(str))"
    return str(error)


def _select_arrays(arrays: dict[str, Array], signature: Signature) -> dict[str, Array]:
    """The arrays by the inputs' names, or the only one."""
    names = [spec.name for spec in signature.inputs]
    if len(names) == len(arrays) == 1:
        return {"": next(iter(arrays.values()))}
    alike = {bare_name(name): name for name in arrays}
    found = {
        name: arrays[name if name in arrays else alike.get(bare_name(name), "")]
        for name in names
        if name in arrays or bare_name(name) in alike
    }
    if len(found) < len(names):
        raise InvalidArgument(
            f"the .npz file has the arrays {listed(list(arrays))}, the model's inputs are {listed(names)}"
        )
    return found
