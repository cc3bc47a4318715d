"""Gives the keys of a dataset's KEY=VALUE folders their types, which then stay from run to run."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from shlex import quote
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.base.text import join_notes
from idunno.formats.table_parts import TypedText, Value, date_value, folder_values, type_of
from idunno.jobs.datasets.inputs import Inputs
from idunno.jobs.datasets.manifest import Manifest, Part
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.models.columns import listed
from idunno.models.signature import TEXT, Signature, declared_columns

NULL: Final = "NULL"
"""DuckDB's folder for missing values."""
NUMBER: Final = "number"
"""What a model says of a column for which any type of numbers will do."""


class _KeyType(NamedTuple):
    name: str  # in `--schema`
    spelling: str
    parse: Callable[[str], Value]


_TYPES: Final = {
    "int": _KeyType("int64", r"[+-]?[0-9]{1,18}(\.0*)?", lambda text: int(text.partition(".")[0])),
    "float": _KeyType("float64", r"(?i)[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)(e[+-]?[0-9]+)?|nan|-?inf(inity)?", float),
    "bool": _KeyType("bool", r"(?i)true|false|0|1", lambda text: text.lower() in ("true", "1")),
    "date32": _KeyType("date", r"\d{4}-?\d\d-?\d\d", date_value),
    "str": _KeyType("string", r"(?s).*", str),
}
"""By their names in the manifest."""
_BY_NAME: Final = {kind.name: stored for stored, kind in _TYPES.items()}


class KeyRules(NamedTuple):
    """What decides the types of keys, besides their values."""

    spec: DatasetSpec
    last_options: Mapping[str, Any]  # of the manifest, if the output has parts
    named: Mapping[str, str]  # see `named_columns`

    def declared(self, key: str) -> str | None:
        return self.named.get(folded(key))

    def is_inferred(self, key: str) -> bool:
        return not self.declared(key) and key not in self.spec.schema

    def fixed(self, key: str) -> str:
        """The type that earlier runs gave the key; "" if none did, or if `--schema` has changed."""
        keys, schema = self.last_options.get("hive_keys"), self.last_options.get("schema")
        if not isinstance(keys, list) or not isinstance(schema, dict) or schema.get(key) != self.spec.schema.get(key):
            return ""
        return next((kind for kind in _TYPES if f"{key}: {kind}" in keys), "")

    def type_for(self, key: str, texts: Collection[str]) -> str:
        if (fixed := self.fixed(key)) and (not self.spec.all or _all_fit(texts, fixed)):
            return fixed
        given, declared = self.spec.schema.get(key, ""), self.declared(key)
        if given in _BY_NAME:
            return _BY_NAME[given]
        if not texts:
            return ""
        if declared == "string":
            return type_of(texts).__name__
        wanted = ("int", "float") if declared == NUMBER else (_BY_NAME[declared],) if declared else ()
        return next((kind for kind in wanted if _all_fit(texts, kind)), "") or _inferred(texts)

    def is_missing(self, key: str, text: str | None) -> bool:
        return text is None or (text == NULL and self.spec.schema.get(key) != "string")

    def values(self, key: str, texts: Collection[str], kind: str) -> dict[str | None, Value]:
        """The values of the texts that fit. A model that takes the key as text still gets 007."""
        values: dict[str | None, Value] = {text: value for text in texts if (value := _parsed(text, kind)) is not None}
        if self.declared(key) == "string" and key not in self.spec.schema:
            return {text: value if repr(value) == text else text for text, value in values.items()}
        return values


def named_columns(spec: DatasetSpec, signatures: Iterable[Signature | None]) -> dict[str, str]:
    """The columns that the options or the models name, by folded name. Each has the type that a
    model declares: as in `--schema`, NUMBER, or "" for none."""
    types: dict[str | int, str] = dict.fromkeys((*spec.keep, *spec.schema, spec.column), "")
    for signature in filter(None, signatures):
        types |= {name: one.type for one in signature.inputs for name in one.columns or (one.name,)}
        types |= dict.fromkeys(signature.training.categories if signature.training else (), TEXT)
        types |= {column.name: column.type for column in declared_columns(signature)}
    others = {TEXT: "string", "bool": "bool"}
    return {
        folded(str(name)): NUMBER if kind.startswith(("int", "uint", "float")) else others.get(kind, "")
        for name, kind in types.items()
    }


def folded(name: str) -> str:
    return "".join(filter(str.isalnum, name.casefold()))


def with_key_types(inputs: Inputs, rules: KeyRules) -> Inputs:
    """With typed partitions, which include the named keys of the input's own path. Raises
    InvalidArgument if no folder fits."""
    if inputs.delta is not None:  # its log has the types
        return inputs
    own = inputs.keys
    above = {key: text for key, text in folder_values(inputs.folder).items() if rules.declared(key) is not None}
    rows = {folder: above | folder_values(folder) for folder in inputs.partitions}
    partitions: dict[str, dict[str, Value]] = {folder: {} for folder in rows}
    types, misfits, notes = dict[str, str](), dict[str, str](), [inputs.note]
    padded: list[str] = []
    for key in next(iter(rows.values())):
        spelled = {text for row in rows.values() if (text := row[key]) is not None}
        texts = {text for text in spelled if not rules.is_missing(key, text)}
        kind = types[key] = rules.type_for(key, texts)
        values = rules.values(key, texts, kind)
        if (
            kind == "str"
            and key in own
            and rules.is_inferred(key)
            and all(re.fullmatch("[0-9]{1,18}", text) for text in texts)
        ):
            padded.append(key)
        wider = "float64" if _all_fit(texts, "float") else "string"
        for folder, row in rows.items():
            partitions[folder][key] = values.get(row[key])
            if row[key] and row[key] in texts and row[key] not in values:
                misfits[folder] = (
                    f"its folder has {row[key]!r} for the key {key!r}, which is {_TYPES[kind].name} in the dataset: "
                    f"rename the folder, or give {_option(key, wider)}"
                )
        if texts != spelled:
            notes.append(f"{key}={NULL} is a missing value: {_option(key, 'string')} makes it a word")
        if kind == "str" and _inferred(texts) == "bool" and rules.is_inferred(key):
            notes.append(f"the key {key} is text, and 'false' is true in Python: give {_option(key, 'bool')}")
    if len(misfits) == len(rows):
        raise InvalidArgument(f"{inputs.files[0].name}: {misfits[next(iter(rows))]}")
    if new := [f"{key}={_TYPES[kind].name}" for key, kind in types.items() if kind and kind != rules.fixed(key)]:
        notes.append(f"the folders' keys have the types {listed(new, 9)}: --schema gives others")
    note = join_notes(*notes)
    return inputs._replace(
        partitions=partitions,
        note=note,
        key_types={key: types[key] for key in own},
        misfits=misfits,
        padded=tuple(padded),
    )


def with_null_folders_pending(last: Manifest, rules: KeyRules) -> Manifest:
    """0.4.0 gave the model the word NULL, so those of its parts are wrong."""
    read = {*rules.named, *(folded(str(column.name)) for column in last.types.frame)}

    def is_wrong(part: Part) -> bool:
        values = folder_values(part.name) if part.state == "done" and f"={NULL}/" in part.name else {}
        return any(text and rules.is_missing(key, text) for key, text in values.items() if folded(key) in read)

    return replace(last, parts=[replace(part, state="pending") if is_wrong(part) else part for part in last.parts])


def schema_type(value: Value) -> str:
    """The name that `--schema` has for the type of a key's value; "" if it has none."""
    kind = _TYPES.get(value.type if isinstance(value, TypedText) else type(value).__name__)
    return kind.name if kind else ""


def _option(key: str, kind: str) -> str:
    return f"--schema {quote(f'{key}={kind}')}"


def _inferred(texts: Collection[str]) -> str:
    if str not in (kinds := {type_of([text]) for text in texts}):
        return "float" if float in kinds else "int"
    if all(text.lower() in ("true", "false") for text in texts):
        return "bool"
    return "date32" if all(_parsed(text, "date32") == TypedText(text, "date32") for text in texts) else "str"


def _all_fit(texts: Collection[str], kind: str) -> bool:
    return all(_parsed(text, kind) is not None for text in texts)


def _parsed(text: str, kind: str) -> Value:
    """None: it does not fit."""
    with suppress(ValueError):  # as for February 30
        return _TYPES[kind].parse(text) if re.fullmatch(_TYPES[kind].spelling, text) else None
    return None
