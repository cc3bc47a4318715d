# Converts JSON values, and the rows of columnar files, to model rows.
#
# Rule 1: names take precedence over order. The names are those of all objects in the first rows,
#         and the needed ones of later rows.
# Rule 2: input names take precedence over the wrapper keys of other servers, and nesting decides
#         whether a list is one row or many.
from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from difflib import get_close_matches
from functools import lru_cache
from itertools import chain
from operator import itemgetter, methodcaller
from typing import Any, Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import join_notes
from idunno.base.toml_writer import toml_value
from idunno.inputs.common.column_matching import (
    ColumnSpec,
    bare_name,
    check_tokenized,
    column_spec,
    find_column,
    fold_name,
    match_columns,
)
from idunno.inputs.common.fields import dropped_columns
from idunno.inputs.common.rows import Bad
from idunno.inputs.common.shapes import is_one_row, shape_of
from idunno.inputs.tables.kept import kept_columns, of_values
from idunno.models.columns import listed
from idunno.models.envelopes import WRAPPERS
from idunno.models.signature import IMAGE, Signature, TensorSpec, row_size, takes_frame, takes_raw

SIBLING_KEYS: Final = frozenset(
    ("signature_name", "parameters", "schema", "index", "columns", "names", "name", "count", "total")
)
"""Keys that may accompany a wrapper key."""
LATE_FIELDS_MAX: Final = 1000
"""Objects whose keys are ids would make a table whose size is the square of theirs."""
_ARROW_TYPES: Final = {
    frozenset(kinds): name
    for name, *kinds in (("int64", int), ("float64", float), ("float64", int, float), ("bool", bool), ("string", str))
}


class TableRow(dict[str, Any]):
    """A row of a table. Its columns have an order, which the keys of a JSON object lack."""


class Objects:
    """Converts JSON objects to rows: dicts by input name, or the expected cells in order."""

    def __init__(
        self,
        head: Sequence[object],
        signature: Signature,
        want: ColumnSpec | None = None,
        later: Iterable[str] | None = None,
    ) -> None:
        """`later`: the field names of the rows after `head`, if there are any. It is read only as
        far as necessary."""
        self.note, want = "", want or column_spec(signature)
        self._inputs = tuple(spec.name for spec in signature.inputs)
        self._by_input = len(self._inputs) > 1
        self._is_raw = takes_raw(signature)
        names: dict[str, None] = {}
        records = [value for value in head if isinstance(value, dict) and value]
        self._originals: dict[str, str] = {}  # the original of each normalized name
        for record in sorted(records, key=len, reverse=True):  # one that omits missing values does not show the order
            if record.keys() <= names.keys():
                continue
            names.update(dict.fromkeys(self._respell(record) if names and not self._is_raw else record))
            if len(names) > len(self._originals) and not self._is_raw:
                self._originals = {fold_name(name): name for name in reversed(names)}
        self._is_sparse = want.is_sparse or later is not None
        self.late, self.absent = _other_fields(names, later or (), want) if dict in map(type, head) else ((), ())
        """The needed fields that only later rows have, and those that no row has."""
        self._fields = (*names, *self.late, *self.absent)
        self.kept = tuple(self._fields[index] for index in kept_columns(self._fields, want).values())
        # A late field that is merely kept must not change what the model gets.
        needed = _other_fields(names, self.late, replace(want, keep_all=False))[0] if self.late else ()
        self._fields = (*names, *needed, *self.absent)
        self.note = "; ".join(f"the field {name} is null in all rows of a file or split" for name in self.absent)
        self.keys: tuple[str, ...] = self._inputs
        """The fields that the model gets, in its order."""
        if self._is_raw:
            self._is_positional = not (want.is_open or want.names) and not any(map(_has_lists, records))
            self.keys = self._fields
            if self._fields and self._is_positional:
                self.keys, _ = _select_keys(records, self._fields, want)
            elif self._fields and not want.names:
                dropped = dropped_columns(self._fields, want, signature)
                self.keys = tuple(name for at, name in enumerate(self._fields) if at not in dropped)
            self._dropped = frozenset(self._fields) - frozenset(self.keys)
            self._chosen = want.names[0] if want.is_chosen else ""
            named = set(map(bare_name, want.names)) if self._is_sparse and takes_frame(signature) else ()
            used = [name for name in self.keys if bare_name(name) in named] if named else []
            spellings = Counter(map(fold_name, used))  # a null for "age" would hide a row's "Age"
            self._nulls = {name: None for name in used if spellings[fold_name(name)] == 1}
            return
        if not self._fields:
            return
        if len(names) == 1 and [spec.meaning for spec in signature.inputs] == [IMAGE]:
            self.keys = self._fields  # as {"b64": ...}: whatever its name, it holds the image
        elif not set(self._inputs) <= set(self._fields) or want.is_chosen:
            if self._by_input and not want.names:
                check_tokenized(self._fields, self._inputs)
                raise InvalidArgument(
                    f"the input has {listed(self._fields)}, the model's inputs are {listed(self._inputs)}"
                )
            self._by_input = False
            self.keys, note = _select_keys(records, self._fields, want)
            self.note = join_notes(self.note, note)
        self._get = itemgetter(*self.keys)
        keys = frozenset(self.keys)
        complete = [record for record in records if record.keys() >= keys]
        if complete:  # a name that only incomplete records have may be a misspelling
            self._fields = tuple(dict.fromkeys(chain(*complete, needed)))

    def to_row(self, value: object) -> object:
        """The value that the model gets for an object; any other value stays as it is."""
        if not isinstance(value, dict):
            return value
        if self._is_raw and self._chosen:
            return value[self._chosen] if self._chosen in value else Bad(f"has no field {self._chosen}")
        if self._is_raw and self._is_positional:
            return [value.get(name) for name in self.keys]
        if self._is_raw:
            if self._nulls and not self._nulls.keys() <= value.keys() and not self._is_suspect(value, self._nulls):
                value = self._nulls | value
            return {name: cell for name, cell in value.items() if name not in self._dropped} if self._dropped else value
        try:
            cells = self._get(value)
        except (KeyError, AttributeError):
            value = self._respell(value)
            if self._is_suspect(value, self.keys):
                found = f"the fields {listed(list(value))}" if value else "no fields"
                return Bad(f"has {found}, the others have {listed(self._fields)}")
            cells = tuple(value.get(key) for key in self.keys)
            cells = cells[0] if len(self.keys) == 1 else cells
        if len(self.keys) == 1:
            return cells
        return dict(zip(self._inputs, cells, strict=True)) if self._by_input else list(cells)

    def _is_suspect(self, record: dict[str, Any], needed: Iterable[str]) -> bool:
        """Whether a record that lacks needed fields is a mistake, and not one with nulls. In a
        table's part or a long file, a rare field is no sign of that unless it looks misspelt."""
        unknown = frozenset(record).difference(self._fields)
        if not self._is_sparse or not self._fields:
            return bool(unknown) or not record
        lacking = (name for name in needed if name not in record)
        return bool(unknown) and (len(unknown) == len(record) or any(_resembles(name, unknown) for name in lacking))

    def keep(self, values: Iterable[object]) -> Any:
        """An Arrow table with the kept fields of these values; None if none are kept."""
        if not self.kept:
            return None
        rows = [list(map(value.get, self.kept)) if isinstance(value, dict) else None for value in values]
        return of_values({name: [row and row[at] for row in rows] for at, name in enumerate(self.kept)})

    def arrow_types(self, head: Sequence[object], want: ColumnSpec) -> tuple[dict[str, str], tuple[str, ...]]:
        """pyarrow's types for the model's and the kept fields, if it can read them; all fields."""
        if self._is_raw or not all(isinstance(value, dict) for value in head) or want.width != len(self.keys):
            return {}, ()
        types = {}
        for name in dict.fromkeys((*self.keys, *self.kept)):
            kinds = frozenset(map(type, map(methodcaller("get", name), head))) - {type(None)}
            if kinds not in _ARROW_TYPES:
                return {}, ()
            types[name] = "float64" if kinds == {int} and name not in self.kept else _ARROW_TYPES[kinds]
        return types, self._fields

    def _respell(self, record: dict[str, Any]) -> dict[str, Any]:
        """Spell the record's keys as the other records do: "Age" becomes "age"."""
        found: dict[str, Any] = {}
        for name, cell in record.items():
            usual = self._originals.get(fold_name(name), name)
            found[name if usual in record else usual] = cell
        return found


def _has_lists(record: dict[str, Any]) -> bool:
    """Such an object is no row of a table. It may hold an entry point's arguments."""
    return any(isinstance(cell, list) for cell in record.values())


@lru_cache(maxsize=256)
def _resembles(name: str, others: frozenset[str]) -> bool:
    return bool(get_close_matches(fold_name(name), map(fold_name, others)))


def _other_fields(
    head: Collection[str], later: Iterable[str], want: ColumnSpec
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The needed fields that `head` lacks: those in `later`, and those that are null in a whole
    part. Spark writes no null fields. Raises InvalidArgument."""
    has_inputs = set(want.inputs) <= set(head) and not want.is_chosen
    needed = dict.fromkeys((*(() if has_inputs else want.names), *want.keep, *want.drop))
    lacking = {bare_name(name): name for name in needed if name not in head}
    for name in head if lacking else ():
        lacking.pop(bare_name(name), None)
    late: dict[str, None] = {}
    for name in later if lacking or want.keep_all else ():
        if name not in head and name not in late and (want.keep_all or bare_name(name) in lacking):
            lacking.pop(bare_name(name), None)
            late[name] = None
            if not lacking and not want.keep_all:
                break
            if len(late) > LATE_FIELDS_MAX:
                raise InvalidArgument(f"later rows add over {LATE_FIELDS_MAX:,} fields: choose some with --keep")
    own = needed.keys() - dict(want.constants).keys()
    is_foreign = head and want.names and not has_inputs and len(lacking) >= len(own)
    return tuple(late), tuple(lacking.values()) if want.is_sparse and not is_foreign else ()


def _select_keys(
    records: Sequence[dict[str, Any]], names: Sequence[str], want: ColumnSpec
) -> tuple[tuple[str, ...], str]:
    """The keys that the model expects, in its order, and a note."""
    suspects = () if want.names else names
    if nested := [name for name in suspects if any(isinstance(record.get(name), list | dict) for record in records)]:
        kept = {names[find_column(names, name)] for name in (*want.keep, *want.drop)}
        if len(used := tuple(name for name in names if name not in kept) or tuple(names)) == 1:
            return used, ""
        raise InvalidArgument(
            f"the input has lists in {listed(nested)} and other fields beside them: omit what does not belong to "
            f"{want.model}"
        )
    found = match_columns(names, want)
    keys = tuple(names[index] for index in found.indices)
    if want.names or len(keys) == 1 or all(type(record) is TableRow for record in records):
        return keys, found.note
    if set(keys) == set(numbered := tuple(map(str, range(len(keys))))):  # as pandas writes an array
        return numbered, ""
    raise InvalidArgument(
        "the model names no columns, and the keys of a JSON object have no order: send each row as an array, or name "
        f"the columns in its model.toml, in the order of its training: columns = {toml_value(list(keys))}"
    )


def rows(value: object, signature: Signature) -> list[object]:
    """The rows of a JSON document. Raises InvalidArgument."""
    if takes_raw(signature):
        return _raw_rows(value, signature)
    if isinstance(value, dict):
        return _rows_of_object(value, signature)
    if not isinstance(value, list):
        return [value]
    if any(isinstance(item, dict) for item in value):
        return value
    if len(signature.inputs) > 1:
        return value if not value or isinstance(value[0], list) else [value]
    return [value] if _is_row(value, signature.inputs[0]) else value


def _raw_rows(value: object, signature: Signature) -> list[object]:
    """The same for a model that takes any value. Only for a tabular one are wrappers removed."""
    meaning = signature.inputs[0].meaning
    if isinstance(value, dict) and meaning == "columns":
        return _rows_of_object(value, signature)
    if not isinstance(value, list):
        return [value]
    cells = {"columns": (int, float, str, type(None)), "values": ()}.get(meaning, (int, float))
    return [value] if value and all(isinstance(item, cells) for item in value) else value


def _is_row(value: object, spec: TensorSpec) -> bool:
    """Whether a value is one row, valid or not."""
    size = row_size(spec)
    if size is not None and size > 1 and isinstance(value, list) and all(isinstance(one, int | float) for one in value):
        return True  # a single number cannot be a row, so the list has the wrong length
    return is_one_row(shape_of(value), spec.row_shape)


def _rows_of_object(value: dict[str, Any], signature: Signature) -> list[object]:
    specs = signature.inputs
    if all(spec.name in value for spec in specs) and not takes_raw(signature):
        parts = {spec.name: value[spec.name] for spec in specs}
        if all(isinstance(part, dict) for part in value.values()):
            return _by_index(value, signature)
        if all(_is_row(parts[spec.name], spec) for spec in specs):
            return [value]
        return _transposed(parts)
    for name in WRAPPERS:
        if name in value and isinstance(value[name], list | dict) and value.keys() - {name} <= SIBLING_KEYS:
            inner = value[name]
            columns = value.get("columns")
            if isinstance(columns, list) and isinstance(inner, list):
                names = [".".join(map(str, one)) if isinstance(one, list) else str(one) for one in columns]
                if any(not isinstance(row, list) or len(row) != len(names) for row in inner):
                    raise InvalidArgument(f"the input has {len(names)} columns and rows of other lengths")
                is_open = column_spec(signature).is_open  # its code gets the row itself
                return [(dict if is_open else TableRow)(zip(names, row, strict=True)) for row in inner]
            schema = value.get("schema")
            index = schema.get("primaryKey", []) if isinstance(schema, dict) else []
            if isinstance(inner, list) and index and all(isinstance(row, dict) for row in inner):
                return [{name: cell for name, cell in row.items() if name not in index} for row in inner]
            return rows(inner, signature)
    kinds = {type(part) for part in value.values()}
    single = len(specs) == row_size(specs[0]) == 1 and not takes_raw(signature)
    if single and len(value) > 1 and _are_numbers(list(value)) and not kinds & {dict, list}:
        return list(value.values())  # one column of pandas, by its index
    if kinds == {dict}:
        return _by_index(value, signature)
    if kinds == {list} and len({len(part) for part in value.values()}) == 1 and len(value) > 1:
        return _transposed(value)
    if kinds == {list} and len(value) == 1:
        (part,) = value.values()
        if not is_one_row(shape_of(part), specs[0].row_shape):
            return _transposed(value)
    return [value]


def _transposed(columns: Mapping[str, Any]) -> list[object]:
    """Columns as objects, one for each row. Values that are not lists are one row."""
    if not any(isinstance(part, list) for part in columns.values()):
        return [dict(columns)]
    lengths = {name: len(part) if isinstance(part, list) else "is not a list" for name, part in columns.items()}
    if len(set(lengths.values())) > 1:
        shown = ", ".join(f"{name} {length}" for name, length in lengths.items())
        raise InvalidArgument(f"the columns of the input have different lengths: {shown[:200]}")
    return [dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True)]


def _by_index(value: dict[str, Any], signature: Signature) -> list[object]:
    """pandas' objects of objects: rows inside columns, or columns inside rows."""
    want = column_spec(signature)
    inner = list(next(iter(value.values())))
    if any(not isinstance(part, dict) or part.keys() != set(inner) for part in value.values()):
        return list(value.values())  # rows by their names, each with its own fields
    columns = _fits(list(value), want)
    index = _fits(inner, want)
    if columns and index:  # both are names, or both are numbers
        columns, index = not _are_numbers(list(value)) or _are_numbers(inner), not _are_numbers(inner)
        if columns and index:
            raise InvalidArgument(
                f"the input has objects by {listed(list(value))} of objects by {listed(inner)}, and either may be the "
                "columns: write a list of rows (orient='records')"
            )
    if index and not columns:
        return list(value.values())
    return [{name: part[row] for name, part in value.items()} for row in inner]


def _fits(names: list[str], want: ColumnSpec) -> bool:
    try:
        match_columns(names, want)
    except InvalidArgument:
        return False
    return True


def _are_numbers(names: list[str]) -> bool:
    return all(name.isdecimal() for name in names)
