# Turns arrays, tables, lists, dicts, images and open files of Python programs into one file that
# workers can read.
#
# Rule 1: a value means what the same data means in a file. Numbers become .npy, tables Arrow, other
#         rows with names or text JSON, and images an archive.
# Rule 2: Pillow, torch and the libraries of tables are recognized by their methods, never imported.
# Rule 3: what cannot be sent, or could mean two things, is refused before anything is sent. The
#         error says what to give instead.
from __future__ import annotations

import io
import logging
import math
import os
from collections.abc import Iterable, Mapping, Sequence, Set
from functools import lru_cache
from itertools import islice
from pathlib import Path
from typing import IO, Any, Final

from idunno.base.errors import InvalidArgument
from idunno.client.files.open_files import copy_file, is_arrow_stream, is_file, kind_of_copy, write_stream
from idunno.client.serving.job_input import EPOCH, is_array, kind_of_file, pack_array, pack_folder, pack_paths, packed
from idunno.client.serving.tables import (
    ArrayTable,
    MemoryTable,
    cells_of,
    check_names,
    is_whole,
    table_of,
    write_arrow,
    write_line,
)
from idunno.formats.archive_names import NUMBERED
from idunno.formats.detection import HEAD_BYTES, kind_of_bytes, kind_of_name
from idunno.models.columns import by_position
from idunno.models.options import NO_OPTIONS, Options
from idunno.models.signature import (
    IMAGE,
    TOKENS,
    Signature,
    row_size,
    takes_files,
    takes_frame,
    takes_media,
    takes_raw,
    takes_text,
)

ITEMS_MAX: Final = 1_000_000
"""The most that a generator may give. Image archives have the same limit."""
JSON_CELLS_MAX: Final = 2_000
"""A table of this size goes to a model of numbers as JSON, which is faster than starting Arrow."""
SPARSE_CELLS_MAX: Final = 1 << 27
"""A sparse matrix is sent with its zeros. So many take 1 GiB."""
PNG_MODES: Final = ("1", "L", "LA", "P", "RGB", "RGBA", "I;16")
"""The Pillow modes that PNG preserves. TIFF keeps the others."""

log = logging.getLogger("idunno.client")


def open_path(path: Path, *, any_files: bool = False) -> tuple[IO[bytes], str]:
    """A file or folder as an open file, and its kind. `any_files`: the model takes files of any
    kind, so they are sent like images. Raises InvalidArgument, OSError."""
    if path.is_dir():
        return pack_folder(path, any_files=any_files), "zip"
    kind = (kind_of_name(path.name) or "image") if any_files else kind_of_file(path)
    return open(path, "rb"), kind


def index_of(data: Any) -> Any:
    """The index of a DataFrame or Series; None for other values."""
    return data.index if hasattr(data, "iloc") else None


def open_value(data: Any, signature: Signature | None, chosen: Options = NO_OPTIONS) -> tuple[IO[bytes], str]:
    """`data` as an open file, and its kind. `signature` is the model's, if it has one.

    Raises InvalidArgument, OSError.
    """
    if _is_image(data):
        return io.BytesIO(_image(data)), "image"
    if isinstance(data, (bytes, bytearray, memoryview)):
        return io.BytesIO(data), "image" if takes_files(signature) else _kind_of_content(data)
    if is_arrow_stream(data):
        return packed(lambda file: write_stream(data, file)), "parquet"
    if is_file(data):
        copy = packed(lambda file: copy_file(data, file))
        return copy, kind_of_copy(data, copy, any_files=takes_files(signature))
    data = _by_name(as_dense(data, signature))
    if isinstance(data, Mapping):
        return _pack_mapping(data, signature)
    table = table_of(data)
    if table is not None:
        return _pack_table(table, signature, chosen)
    if hasattr(data, "to_list") or hasattr(data, "to_pylist"):
        return _pack_column(data, signature)
    data = _as_array(data)
    if is_array(data):
        return _pack_array(data, signature, chosen)
    if isinstance(data, Sequence):
        return _pack_list(data, signature)
    why = _why_not(data)
    if why:
        raise InvalidArgument(f"{type(data).__name__} cannot be an input: {why}")
    items = list(islice(data, ITEMS_MAX + 1))  # a generator
    if len(items) > ITEMS_MAX:
        raise InvalidArgument(f"the generator gives more than {ITEMS_MAX:,} items: give a list, or store a file")
    return _pack_list(items, signature)


def _why_not(data: Any) -> str:
    """What to give instead of `data`; "" if it gives items one after another."""
    if hasattr(data, "open") and hasattr(data, "fs"):  # what fsspec.open returns
        return "open it in a `with` statement"
    if isinstance(data, Set):
        return "it has no order; give a list"
    for method in ("collect", "compute"):  # tables of polars and dask that are lazy
        if hasattr(data, method):
            return f"give its {method}()"
    if not isinstance(data, Iterable):
        return "give a path, a list of image paths, images or rows, a table or an array"
    return ""


# -- images ----------------------------------------------------------------------------------------


def _is_image(value: Any) -> bool:
    return hasattr(value, "getbands") and hasattr(value, "save")  # Pillow's Image


def _image(image: Any) -> bytes:
    file = io.BytesIO()
    kind = "PNG" if image.mode in PNG_MODES else "TIFF"
    try:
        # Keep the EXIF data, which specifies the orientation of a photo.
        image.save(file, kind, exif=image.getexif(), **({"compress_level": 1} if kind == "PNG" else {}))
    except (OSError, ValueError, KeyError) as error:
        raise InvalidArgument(
            f"an image of mode {image.mode} cannot be sent ({error}): give image.convert('RGB')"
        ) from None
    return file.getvalue()


def _kind_of_content(content: bytes | bytearray | memoryview) -> str:
    kind = kind_of_bytes(bytes(content[:HEAD_BYTES]))
    if kind is None:
        raise InvalidArgument(
            f"these {len(content):,} bytes are not an image in a supported format: give the file's path, or text as a "
            "list of str"
        )
    return kind


def _pack_images(items: Sequence[Any]) -> tuple[IO[bytes], str]:
    """An archive of images. Each is named by its index in the list."""
    import zipfile

    for place, item in enumerate(items):
        if not (_is_image(item) or isinstance(item, bytes)):
            raise InvalidArgument(
                f"item {place} of the list is of type {type(item).__name__}, but others are images: give only images, "
                "or only paths"
            )

    def write(file: IO[bytes]) -> None:
        with zipfile.ZipFile(file, "w", zipfile.ZIP_STORED) as archive:
            archive.comment = NUMBERED
            for place, item in enumerate(items):
                content = item if isinstance(item, bytes) else _image(item)
                archive.writestr(zipfile.ZipInfo(str(place), EPOCH), content)

    return packed(write), "zip"


# -- numbers and text ------------------------------------------------------------------------------


def as_dense(value: Any, signature: Signature | None) -> Any:
    """A sparse matrix of SciPy as an array; other values as they are. What it leaves out is 0 for
    most models, but missing for XGBoost. Raises InvalidArgument unless both are the same."""
    if not hasattr(value, "toarray"):
        return value
    if signature is None or signature.missing_number != "0":
        raise InvalidArgument(
            "a sparse matrix does not say whether its empty cells are 0 or missing. For the file of an XGBoost model "
            "that was trained on one, set missing = 0 in its model.toml: without that, zeros give wrong outputs. For "
            "other models, give its toarray()"
        )
    if math.prod(value.shape) > SPARSE_CELLS_MAX:
        raise InvalidArgument(f"with its zeros, the matrix has more than {SPARSE_CELLS_MAX:,} cells: give it in parts")
    return value.toarray()


def _as_array(value: Any) -> Any:
    """A tensor of torch as an array, from any device; other values as they are."""
    if not (hasattr(value, "detach") and hasattr(value, "cpu")):
        return value
    tensor = value.detach().cpu()
    # numpy has no bfloat16.
    return (tensor.float() if "bfloat16" in str(tensor.dtype) else tensor).numpy()


def _pack_array(array: Any, signature: Signature | None, chosen: Options) -> tuple[IO[bytes], str]:
    import numpy

    rows = array if isinstance(array, numpy.ma.MaskedArray) else numpy.asarray(array)
    if rows.ndim == 1 and rows.dtype.names:
        names = list(rows.dtype.names)
        return _pack_table(ArrayTable({name: rows[name] for name in names}, names), signature, chosen)
    if rows.ndim and (rows.dtype.kind in "OT" or numpy.ma.is_masked(rows)):
        # The list has None for masked values.
        return _pack_list(rows.tolist(), signature)
    if rows.dtype.kind not in "biufUO":
        raise InvalidArgument(f"an array of {rows.dtype} cannot be an input: give numbers or text, array.astype(...)")
    return pack_array(rows), "npy"


def _pack_table(table: MemoryTable, signature: Signature | None, chosen: Options) -> tuple[IO[bytes], str]:
    if chosen.column and takes_media(signature) and table.names and (whole := table.to_arrow()) is not None:
        return packed(lambda file: write_arrow(file, whole)), "arrow"
    for_text = signature is not None and takes_text(signature)
    places = table.names is None or signature is None or _takes_places(signature, len(table.columns))
    needs_names = chosen.keeps_columns or bool(chosen.column or chosen.drop)
    numbers = table.numbers() if places and not (for_text or needs_names) else None
    if numbers is None and signature is not None and any(spec.meaning == IMAGE for spec in signature.inputs):
        raise InvalidArgument("the model takes images: give the column with their paths, such as table['path']")
    if numbers is not None:
        if signature is not None and len(table.names or ()) > 1 and (note := by_position(table.names or ())):
            _warn_once(note)
        return pack_array(numbers), "npy"
    if signature is not None and table.names is not None and (signature.typed or _needs_order(signature)):
        is_small = len(table.columns) * len(table.columns[0]) <= JSON_CELLS_MAX
        needs_types = signature.training is not None and table.loses_precision(signature.training.precision)
        needs_arrow = needs_names or needs_types or for_text or not is_small or _needs_order(signature)
        if needs_arrow and (arrow := table.to_arrow(with_index=takes_frame(signature))) is not None:
            return packed(lambda file: write_arrow(file, arrow)), "arrow"
    return packed(lambda file: table.write(file, for_text=for_text)), "jsonl"


def takes_arrow(table: MemoryTable, signature: Signature, chosen: Options) -> bool:
    """Whether every part of this table may be sent as Arrow."""
    by_name = takes_text(signature) or bool(chosen.column) or not _takes_places(signature, len(table.labels))
    has_images = any(spec.meaning == IMAGE for spec in signature.inputs)
    return signature.typed and table.names is not None and by_name and not has_images


@lru_cache(maxsize=64)
def _warn_once(note: str) -> None:
    """A program may send thousands of parts of one table."""
    log.warning("%s", note)


def _pack_column(column: Any, signature: Signature | None) -> tuple[IO[bytes], str]:
    """A column of a table has one input row in each cell. A row of pandas is of the same type, but
    its cells have the columns' names."""
    if signature is not None and values_wanted(signature) != 1 and isinstance(row := _by_label(column), dict):
        return _pack_list([list(row.values())], signature) if _needs_order(signature) else _pack_mapping(row, signature)
    name = getattr(column, "name", None)
    if signature is not None and name and isinstance(name, str) and 1 < len(column) == values_wanted(signature):
        # Its reader would take so many numbers for one row.
        raise InvalidArgument(
            f"the column {name!r} has one value for each row, the model wants {len(column)}: give the table, or "
            "column.to_list() if these are the values of one row"
        )
    numbers = ArrayTable({0: column}, [0]).numbers()
    for_text = signature is not None and takes_text(signature)
    if numbers is not None and not for_text:
        return pack_array(numbers[:, 0]), "npy"
    return _pack_list(cells_of(column, 0, len(column), as_whole=for_text and is_whole(column)), signature)


def _pack_mapping(data: Mapping[Any, Any], signature: Signature | None) -> tuple[IO[bytes], str]:
    """One row by name, or columns or inputs by name."""
    import numpy

    if not data:
        raise InvalidArgument("the dict is empty: give the values by name")
    if len(data) == 1 and _is_image(only := next(iter(data.values()))):
        return open_value(only, signature)
    values = {str(name): _as_array(value) for name, value in data.items()}
    arrays = {name: numpy.asarray(value) for name, value in values.items() if is_array(value)}
    arrays = {name: array for name, array in arrays.items() if array.ndim and array.dtype.kind in "biufU"}
    if signature is not None and set(arrays) == set(values) <= {spec.name for spec in signature.inputs}:
        return packed(lambda file: _write_arrays(file, arrays)), "npz"
    plain = {name: _listed(value) for name, value in values.items()}
    kind = "json" if any(_is_nested(value) for value in plain.values()) else "jsonl"
    return packed(lambda file: write_line(file, plain)), kind


def _write_arrays(file: IO[bytes], arrays: Mapping[str, Any]) -> None:
    """As numpy.savez does, for any names."""
    import zipfile

    import numpy

    with zipfile.ZipFile(file, "w", zipfile.ZIP_STORED) as archive:
        for name, array in arrays.items():
            with archive.open(zipfile.ZipInfo(f"{name}.npy", EPOCH), "w", force_zip64=True) as member:
                numpy.lib.format.write_array(member, array, allow_pickle=False)


def _listed(value: Any) -> Any:
    for method in ("to_pylist", "to_list", "tolist"):
        if hasattr(value, method):
            return getattr(value, method)()
    return value


def _pack_list(items: Sequence[Any], signature: Signature | None) -> tuple[IO[bytes], str]:
    if not items:
        raise InvalidArgument("the list is empty: give at least one row")
    if any(_is_image(item) or isinstance(item, bytes) for item in items):
        return _pack_images(items)
    texts = signature is not None and takes_text(signature) and all(isinstance(item, str) for item in items)
    if not texts and all(isinstance(item, (str, os.PathLike)) for item in items):
        if signature is not None and any(spec.name == TOKENS for spec in signature.inputs):
            raise InvalidArgument("the model takes token ids, not strings: give tokenizer(texts)")
        return pack_paths(items, any_files=takes_files(signature)), "zip"
    if table_of(items[0]) is not None:
        raise InvalidArgument("the list holds tables: give one table, such as pandas.concat(tables)")
    rows = [_by_name(_by_label(_as_array(item))) for item in items]
    only_numbers = signature is None or (len(signature.inputs) == 1 and not takes_text(signature))
    numbers = _numbers(rows) if only_numbers else None
    if numbers is not None:
        return pack_array(numbers), "npy"
    is_column = signature is not None and values_wanted(signature) == 1
    if is_column or any(_is_nested(row) for row in rows):
        return packed(lambda file: write_lines(file, rows)), "jsonl"
    # Single values may be one row, or one row each. The reader of JSON decides that by the model.
    return packed(lambda file: write_line(file, rows)), "json"


def _by_name(row: Any) -> Any:
    """A row that knows the names of its values as a dict: a named tuple, a dataclass, a struct of
    msgspec, a record of numpy, a row of a database. Other values as they are."""
    if isinstance(row, Mapping):
        return row
    if is_array(row):
        names = getattr(getattr(row, "dtype", None), "names", None)
        return dict(zip(names, row.item(), strict=True)) if names and not row.ndim else row
    if hasattr(row, "keys"):
        return {name: row[name] for name in row.keys()}  # noqa: SIM118 - it is not a dict
    fields = ("_fields", "__fields__", "__struct_fields__", "__dataclass_fields__")
    names = next(filter(None, (getattr(row, field, ()) for field in fields)), ())
    return {name: getattr(row, name) for name in names} if names else row


def _by_label(row: Any) -> Any:
    """A row of a table of pandas, a Series, as a dict by the columns' names; other values as they
    are."""
    labels = list(row.index) if hasattr(row, "iloc") and not hasattr(row, "columns") else []
    if not labels or not all(isinstance(label, str) for label in labels):
        return row
    check_names(labels)
    return dict(zip(labels, row.to_list(), strict=True))


def _is_nested(value: Any) -> bool:
    return (isinstance(value, (Sequence, Mapping)) and not isinstance(value, str)) or getattr(value, "ndim", 0) > 0


def _numbers(rows: Sequence[Any]) -> Any | None:
    """The rows as one array; None if they are not numbers, or not of the same shape."""
    import numpy

    # numpy gives each string the size of the longest one, which may be all memory.
    if any(
        isinstance(row, str) or (isinstance(row, (list, tuple)) and any(isinstance(one, str) for one in row))
        for row in rows
    ):
        return None
    try:
        array = numpy.asarray(rows)
    except ValueError:
        return None
    return array if array.dtype.kind in "biuf" else None


def write_lines(file: IO[bytes], rows: Sequence[Any]) -> None:
    for row in rows:
        write_line(file, row)


# -- what the model takes --------------------------------------------------------------------------


def values_wanted(signature: Signature) -> int | None:
    """How many values a row has; None if that is not fixed."""
    sizes = [row_size(spec) for spec in signature.inputs]
    return None if None in sizes else sum(size for size in sizes if size is not None)


def _needs_order(signature: Signature) -> bool:
    """Whether the model takes an array without names, for which JSON objects are refused."""
    (spec, *others), is_array = signature.inputs, not takes_raw(signature) and values_wanted(signature) != 1
    return is_array and not others and not spec.columns


def _takes_places(signature: Signature, width: int) -> bool:
    """Whether the model identifies columns only by position, and takes `width` of them."""
    return len(signature.inputs) == 1 and not signature.inputs[0].columns and values_wanted(signature) == width
