"""Finds in the plan what an output's format cannot store, before anything is scored."""

from __future__ import annotations

import io
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

import pyarrow as pa

from idunno.base.errors import InvalidArgument
from idunno.formats import writers
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.models.columns import listed
from idunno.runner.datasets.delta.files import storable, unstorable
from idunno.runner.datasets.input_types import with_schema


def check_writable(kept: Sequence[Any], late: Collection[str], keys: Mapping[str, str], spec: DatasetSpec) -> None:
    """Raises InvalidArgument. `late`: the kept columns that are renamed if their names clash."""
    if spec.format == "delta":
        _check_delta(kept, late, keys)
    elif spec.format == "parquet":
        _check_parquet(kept)


def _check_parquet(fields: Sequence[Any]) -> None:
    for field in (field for field in fields if not pa.types.is_primitive(field.type)):
        try:
            writers.parquet_writer(io.BytesIO(), pa.schema([field])).close()
        except (pa.ArrowException, OSError) as error:
            advice = with_schema(field.name, "string", is_kept=True)
            raise InvalidArgument(f"Parquet cannot store the column {field.name!r} ({error}): {advice}") from error


def _check_delta(kept: Sequence[Any], late: Collection[str], keys: Mapping[str, str]) -> None:
    from idunno.runner.datasets.delta.commits import check_column, check_key

    for names in _clashes(keys):
        raise InvalidArgument(f"{_confused('keys', names)}: rename the folders, or choose another --format")
    for names in _clashes(field.name for field in kept if field.name not in late):
        raise InvalidArgument(f"{_confused('columns', names)}: rename one in the input, or --keep only one")
    for key, kind in keys.items():
        check_key(key, kind)
    stored = [pa.field(field.name, storable(field.name, field.type)) for field in kept]
    for field in stored:
        for names in _nested_clashes(field.type):
            raise unstorable(field.name, _confused("fields", names))
        check_column(field)
    _check_parquet(stored)


def _confused(what: str, names: Sequence[str]) -> str:
    return f"the {what} {listed(names)} differ only by case, which a Delta table does not allow"


def _clashes(names: Iterable[str]) -> list[list[str]]:
    alike = defaultdict(list)
    for name in names:
        alike[name.lower()].append(name)
    return [group for group in alike.values() if len(group) > 1]


def _nested_clashes(kind: Any) -> Iterator[list[str]]:
    children = [kind.field(at) for at in range(kind.num_fields)]
    yield from _clashes(child.name for child in children)
    for child in children:
        yield from _nested_clashes(child.type)
