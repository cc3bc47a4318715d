"""The Parquet files of Delta tables: how the log makes them read, and the types they can have."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import IO, Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.ipc
import pyarrow.parquet

from idunno.base.errors import InvalidArgument
from idunno.formats.parquet_files import open_parquet
from idunno.inputs.common.column_matching import ColumnSpec
from idunno.inputs.tables.columnar import Columnar
from idunno.inputs.tables.constants import key_type, scalar_of
from idunno.inputs.tables.row_groups import batches_of_group
from idunno.jobs.datasets.pieces import Piece
from idunno.models.signature import Signature
from idunno.runner.datasets.delta.vectors import deleted_rows

MAPPING: Final = b"mapping"
"""In the metadata of a snapshot's schema: the mode of its column mapping."""
_WIDER: Final = {"uint8": "int16", "uint16": "int32", "uint32": "int64", "uint64": "decimal128(20, 0)"}
_ALIKE: Final = {"halffloat": "float32", "date64[ms]": "date32", "null": "string"}
_FIELD_ID: Final = b"PARQUET:field_id"


class DeltaFile(Columnar):
    """A file with the table's column names and types, and without its deleted rows."""

    def __init__(self, piece: Piece, file: IO[bytes], signature: Signature, want: ColumnSpec) -> None:
        table = pa.ipc.read_schema(pa.py_buffer(piece.delta_schema))
        self._mapping, self._keys = table.metadata[MAPPING], dict(want.constants)
        self._fields = {one.name: one for one in table if one.name in self._keys or one.name not in piece.partition}
        self._deleted = deleted_rows(piece.deletion_vector)
        super().__init__(file, signature, want)

    def _open_parquet(self) -> tuple[Any, list[int]]:
        self._parquet = open_parquet(self._file, "us")
        metadata = self._parquet.metadata
        fields = [field for name, field in self._fields.items() if name not in self._keys]
        self._sources = self._stored_names(fields, self._parquet.schema_arrow)
        self._firsts = [0, *accumulate(metadata.row_group(at).num_rows for at in range(metadata.num_row_groups))]
        sizes = np.diff(self._firsts - np.searchsorted(self._deleted, self._firsts))
        return pa.schema({name: _plain(field.type) for name, field in self._fields.items()}), sizes.tolist()

    def _stored_names(self, fields: Iterable[Any], stored: Iterable[Any]) -> dict[str, str]:
        """The file's name for each of the fields that it has."""
        if self._mapping == b"id":
            names = {(one.metadata or {}).get(_FIELD_ID): one.name for one in stored}
            if not any(names):
                raise InvalidArgument("the table maps its columns by id, but this file has no ids: write it again")
        else:
            names = {one.name.lower(): one.name for one in stored}
        return {one.name: names[key] for one in fields if (key := source_of(one, self._mapping)) in names}

    def _stored_columns(self) -> list[str]:
        return [self._sources[name] for name in self._columns if name in self._sources]

    def null_counts(self) -> Counter[str]:
        stored, counts = super().null_counts(), Counter[str]()
        for name in self._columns:
            if name in self._sources and (nulls := stored[self._sources[name]]) < self._firsts[-1]:
                counts[name] = min(nulls, self.count() - 1)  # they may be in deleted rows
            elif self._keys.get(name) is None:
                counts[name] = self.count()
        return counts

    def _batches(self, part: int) -> Iterator[Any]:
        first = self._firsts[part]
        for number in range(part, len(self._firsts) - 1):
            if self._starts[number] == self._starts[number + 1]:  # all deleted, so it was not fetched
                first = self._firsts[number + 1]
                continue
            for stored in batches_of_group(self._parquet, number, self._stored_columns(), self.batch_rows):
                batch = pa.record_batch([self._column(stored, name) for name in self._columns], names=self._columns)
                start, end = np.searchsorted(self._deleted, (first, first + len(stored)))
                if start < end:
                    batch = batch.take(np.delete(np.arange(len(stored)), self._deleted[start:end] - first))
                first += len(stored)
                yield batch

    def _column(self, stored: Any, name: str) -> Any:
        kind = self._fields[name].type
        if name in self._sources:
            return self._conform(stored[self._sources[name]], kind)
        value = self._keys.get(name)
        return pa.nulls(len(stored), _plain(kind)) if value is None else pa.repeat(scalar_of(value), len(stored))

    def _conform(self, array: Any, kind: Any) -> Any:
        """The array with the table's type, whose nested fields may be mapped or added too."""
        if pa.types.is_struct(kind) and pa.types.is_struct(array.type):
            names = self._stored_names(kind, array.type)
            children = [array.field(names[one.name]) if one.name in names else pa.nulls(len(array)) for one in kind]
            children = [self._conform(child, one.type) for child, one in zip(children, kind, strict=True)]
            return pa.StructArray.from_arrays(children, [one.name for one in kind], mask=array.is_null())
        if pa.types.is_map(kind) and pa.types.is_map(array.type):
            keys, items = self._conform(array.keys, kind.key_type), self._conform(array.items, kind.item_type)
            return pa.MapArray.from_arrays(array.offsets, keys, items, mask=array.is_null())
        if pa.types.is_list(kind) and pa.types.is_nested(kind.value_type) and hasattr(array, "offsets"):
            values = self._conform(array.values, kind.value_type)
            return pa.ListArray.from_arrays(array.offsets, values, mask=array.is_null())
        return array if array.type == (plain := _plain(kind)) else array.cast(plain)


def source_of(field: Any, mapping: bytes) -> Any:
    """What identifies a field in the data files: its id, or a name in lower case."""
    metadata = field.metadata or {}
    if mapping == b"id":
        return metadata.get(b"delta.columnMapping.id")
    physical = metadata.get(b"delta.columnMapping.physicalName") if mapping == b"name" else None
    return (physical.decode() if physical else field.name).lower()


def _plain(kind: Any) -> Any:
    """The type without the metadata and constraints of its nested fields."""
    if pa.types.is_struct(kind):
        return pa.struct({field.name: _plain(field.type) for field in kind})
    if pa.types.is_map(kind):
        return pa.map_(_plain(kind.key_type), _plain(kind.item_type))
    return pa.list_(_plain(kind.value_type)) if pa.types.is_list(kind) else kind


def storable(name: str, kind: Any) -> Any:
    """The type of Delta Lake that holds a column's values. Raises InvalidArgument."""
    if isinstance(kind, pa.BaseExtensionType):
        return storable(name, kind.storage_type)
    if pa.types.is_struct(kind):
        return pa.struct({field.name: storable(name, field.type) for field in kind})
    if pa.types.is_map(kind):
        return pa.map_(storable(name, kind.key_type), storable(name, kind.item_type))
    if hasattr(kind, "value_type"):
        item = storable(name, kind.value_type)
        return item if pa.types.is_dictionary(kind) else pa.list_(item)
    if pa.types.is_timestamp(kind):
        return pa.timestamp("us", kind.tz and "UTC")
    if pa.types.is_decimal(kind) and kind.precision <= 38:
        return pa.decimal128(kind.precision, kind.scale)
    if pa.types.is_time(kind) or pa.types.is_duration(kind) or pa.types.is_decimal(kind):
        raise unstorable(name, f"it is {kind}")
    if pa.types.is_fixed_size_binary(kind):
        return pa.binary()
    return key_type(other) if (other := (_WIDER | _ALIKE).get(str(kind))) else kind


def as_stored(batch: Any, schema: Any) -> Any:
    """The batch with `storable` types. Raises InvalidArgument, as for nanoseconds."""
    columns = []
    for column, field in zip(batch.columns, schema, strict=True):
        try:
            columns.append(column if column.type == field.type else column.cast(field.type))
        except pa.ArrowException as error:
            raise unstorable(field.name, error) from None
    return pa.record_batch(columns, schema=schema)


def unstorable(name: str, why: object) -> InvalidArgument:
    option = shlex.quote(f"{name}=string")
    return InvalidArgument(
        f"Delta Lake cannot store the column {name!r} ({why}): correct the input, or keep it as text with --schema "
        f"{option}, in another output if this one has results"
    )
