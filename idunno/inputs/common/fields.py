"""Matches columns to the fields of a model that takes objects: an app's route, a pydantic class or
a DictVectorizer. Names match as those of any model, but a field may stay empty, and other columns
are passed on."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any

from msgspec.structs import replace

from idunno.inputs.common.column_matching import ColumnSpec, find_column, possible_columns
from idunno.inputs.common.rows import Bad, Origin
from idunno.models.columns import listed
from idunno.models.signature import Column, Signature, declared_columns


def fields_of(signature: Signature) -> tuple[str, ...]:
    """The names of a row's fields; () if the model declares none."""
    if signature.inputs[0].meaning != "values":
        return ()
    return tuple(str(column.name) for column in declared_columns(signature))


@lru_cache(maxsize=16)
def _other_spellings(header: tuple[str, ...], fields: tuple[str, ...]) -> Mapping[str, str]:
    """The field of each column that spells its name in another way."""
    exact = set(fields)
    found = possible_columns(header, fields)
    return {header[at]: field for field in fields for at in found[field] if header[at] not in exact}


def as_spelled_in(header: Sequence[str], signature: Signature, names: tuple[str, ...] = ()) -> Signature:
    """The signature with the header's names for its fields, or for these `names`. By it, a reader
    finds the types of columns, and the kept ones that the model needs."""
    fields = names or fields_of(signature)
    if not fields or set(header) <= set(fields):
        return signature
    spellings: dict[str | int, str] = {field: own for own, field in _other_spellings(tuple(header), fields).items()}
    if not spellings:
        return signature

    def respelled(columns: Sequence[Column]) -> tuple[Column, ...]:
        return tuple(replace(one, name=spellings.get(one.name, one.name)) for one in columns)

    if (training := signature.training) is not None:
        training = replace(training, categories=tuple(spellings.get(name, name) for name in training.categories))
    return replace(signature, schema=respelled(signature.schema), unions=respelled(signature.unions), training=training)


def dropped_columns(header: Sequence[str], want: ColumnSpec, signature: Signature) -> set[int]:
    """The positions of those that a model of any columns does not get. Raises InvalidArgument."""
    declared = {column.name for column in declared_columns(as_spelled_in(header, signature))} if want.drop else ()
    return {index for name in want.drop if header[index := find_column(header, name)] not in declared}


def is_record(row: object, signature: Signature, origin: Origin | None) -> bool:
    """Whether the row's keys are names of columns. A JSON object with few of a DictVectorizer's
    keys is rather a bag of words, in which Apple is not apple."""
    if not isinstance(row, dict):
        return False
    return origin is not None or signature.training is None or 2 * len(row) >= len(signature.schema)


def with_field_names(rows: Iterable[Any], signature: Signature, origin: Origin | None) -> Iterator[Any]:
    """The rows with their keys spelled as the model's fields. An ambiguous one becomes a Bad."""
    fields = fields_of(signature)
    exact = set(fields)
    for row in rows:
        if is_record(row, signature, origin) and not (row.keys() <= exact or exact <= row.keys()):
            yield _renamed(row, _other_spellings(tuple(map(str, row)), fields))
        else:
            yield row


def _renamed(row: dict[str, Any], fields: Mapping[str, str]) -> dict[str, Any] | Bad:
    renamed = {}
    for name, cell in row.items():
        field = fields.get(name, name)
        if field in renamed:
            rivals = [one for one in fields if fields[one] == field]
            return Bad(f"has several columns that could be {field}: {listed(rivals)}")
        renamed[field] = cell
    return renamed
