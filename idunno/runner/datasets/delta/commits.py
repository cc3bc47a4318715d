"""Makes the log entry that turns an output's Delta table into the parts of a run.

`deltalake` cannot change the schema in a commit that adds and removes given files.
"""

from __future__ import annotations

import json
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence, Set
from typing import Any, Final
from urllib.parse import quote

import pyarrow as pa
import pyarrow.ipc
from deltalake import Schema

from idunno.base.errors import InvalidArgument
from idunno.inputs.tables.constants import key_type
from idunno.jobs.datasets.delta import Change, LiveFile, TablePart, state_of
from idunno.models.columns import listed
from idunno.runner.datasets.delta.files import unstorable
from idunno.runner.datasets.delta.log import is_refusal, reason_of

APPLICATION: Final = "idunno"
"""The version of its transaction is a hash of what it has left, which shows others' changes."""
WRITER_FEATURES: Final = frozenset(
    {"appendOnly", "changeDataFeed", "checkConstraints", "deletionVectors", "generatedColumns", "invariants"}
    | {"columnMapping", "domainMetadata", "timestampNtz", "vacuumProtocolCheck"}
)
"""They ask nothing of a writer of whole files, unless a property or a column uses them."""
_RULES: Final = ("delta.appendOnly", "delta.constraints.", "delta.columnMapping.mode")
_KEY_TYPES: Final = {"": "string", "str": "string", "int": "int64", "float": "float64"}


def check_writable(table: Any) -> None:
    """Raises InvalidArgument if another program has set rules for the table."""
    fields, properties = table.schema().fields, table.metadata().configuration
    rules = sorted(set(table.protocol().writer_features or ()) - WRITER_FEATURES)
    rules += [key for key, value in properties.items() if key.startswith(_RULES) and value not in ("false", "none")]
    rules += [f"NOT NULL on {field.name}" for field in fields if not field.nullable]
    rules += [key for field in fields for key in field.metadata if key.startswith("delta.")]
    if rules:
        raise InvalidArgument(f"idunno does not write tables with {listed(rules)}: drop that, or choose another output")


def check_column(field: Any) -> None:
    """Raises InvalidArgument if a commit would fail for this column of a part."""
    try:
        Schema.from_arrow(pa.schema([field]))
    except BaseException as error:
        if not is_refusal(error):
            raise
        raise unstorable(field.name, reason_of(error)) from error


def check_key(name: str, kind: str) -> None:
    """Raises InvalidArgument if a commit would fail for this partition key."""
    try:
        _key_field(name, kind)
    except ValueError as error:
        raise InvalidArgument(
            f"a Delta table cannot be partitioned by {name!r}, which is {kind}: choose another --format"
        ) from error


def _key_field(name: str, kind: str) -> Any:
    return pa.field(name, key_type(_KEY_TYPES.get(kind, kind)))


def log_entry(table: Any, live: Sequence[LiveFile], change: Change) -> bytes:
    """`table`: None for a new one. Raises InvalidArgument."""
    now_ms, added, staying = time.time_ns() // 10**6, change.added, set(change.staying)
    keys = list(added[0].partition) if added else table.metadata().partition_columns
    schemas = [pa.ipc.read_schema(pa.py_buffer(schema)) for schema in change.schemas]
    schema = _table_schema(table if staying or not added else None, schemas, keys, change.keys)
    actions = [
        {"commitInfo": {"timestamp": now_ms, "operation": "WRITE", "engineInfo": APPLICATION, "txnId": change.job}},
        *_definition(table, schema, keys, now_ms),
        {"txn": {"appId": APPLICATION, "version": state_of(change.parts, schema.names)}},
        *({"remove": one} for one in (_removes(table, live, staying, now_ms) if live else ())),
        *({"add": _add(part, schema, keys, now_ms)} for part in added),
    ]
    return "".join(f"{json.dumps(action)}\n" for action in actions).encode()


def _misfit(detail: object) -> InvalidArgument:
    return InvalidArgument(f"the new results do not fit the earlier ones ({detail}): choose another output")


def _table_schema(table: Any, schemas: Sequence[Any], keys: list[str], types: Mapping[str, str]) -> Any:
    """The union of the new parts' columns, and those of a table that keeps some of its own."""
    if table is not None and set(keys) != set(table.metadata().partition_columns):
        raise _misfit("other partition keys")
    fields = [_key_field(key, types[key]) for key in keys if key in types]
    own = [Schema.from_arrow(pa.schema([*schema, *fields])) for schema in schemas]
    try:
        return pa.unify_schemas([pa.schema(one.to_arrow()) for one in ([table.schema(), *own] if table else own)])
    except pa.ArrowException as error:
        raise _misfit(error) from None


def _definition(table: Any, schema: Any, keys: list[str], now_ms: int) -> Iterator[dict[str, Any]]:
    """The protocol and the metadata, if they change."""
    text, old = Schema.from_arrow(schema).to_json(), table and table.metadata()
    _, writer, writes, reads = table.protocol() if table else (1, 2, None, None)
    if '"timestamp_ntz"' in text and "timestampNtz" not in (reads or ()):
        implied = ["appendOnly", "invariants", *(["checkConstraints", "changeDataFeed"] if writer > 2 else [])]
        features = {"readerFeatures": reads or [], "writerFeatures": writes or implied}
        features = {kind: [*names, "timestampNtz"] for kind, names in features.items()}
        yield {"protocol": {"minReaderVersion": 3, "minWriterVersion": 7, **features}}
    elif table is None:
        yield {"protocol": {"minReaderVersion": 1, "minWriterVersion": 2}}
    if table is None or set(keys) != set(old.partition_columns) or schema != pa.schema(table.schema().to_arrow()):
        own = {"id": str(uuid.uuid4()), "createdTime": now_ms, "configuration": {}}
        if old:
            own = {name: getattr(old, name) for name in ("id", "name", "description", "configuration")}
        layout = {"format": {"provider": "parquet", "options": {}}, "schemaString": text, "partitionColumns": keys}
        yield {"metaData": own | layout}


def _removes(table: Any, live: Sequence[LiveFile], staying: Set[str], now_ms: int) -> Iterator[dict[str, Any]]:
    """Each repeats the log's spelling of the path, and the vector, which identify a file."""
    keys = [pa.schema(table.schema().to_arrow()).field(key) for key in table.metadata().partition_columns]
    actions = pa.table(table.get_add_actions())
    actions = actions.select([name for name in ("path", "deletion_vector") if name in actions.column_names])
    for file, action in zip(live, actions.to_pylist(), strict=True):
        if file.path not in staying:
            values = {key.name: _log_value(text, key.type) for key, text in zip(keys, file.partition, strict=True)}
            yield {
                "path": action["path"],
                **({"deletionVector": action["deletion_vector"]} if file.vector else {}),
                "partitionValues": values,
                "size": file.size,
                "deletionTimestamp": now_ms,
                "dataChange": True,
                "extendedFileMetadata": True,
            }


def _add(part: TablePart, schema: Any, keys: list[str], now_ms: int) -> dict[str, Any]:
    if part.partition.keys() != set(keys):
        raise _misfit("other partition keys")
    return {
        "path": quote(part.name, safe="/="),
        "partitionValues": {key: _log_value(part.partition[key], schema.field(key).type) for key in keys},
        "size": part.size,
        "modificationTime": now_ms,
        "dataChange": True,
        "stats": part.statistics,
    }


def _log_value(text: str | None, kind: Any) -> str | None:
    """A partition's value as Delta spells it: 7 for 007, and null for an empty string."""
    if not text:
        return None
    spelt: str = pa.array([text]).cast(kind).cast(pa.string())[0].as_py()
    return spelt.replace(" ", "T") if getattr(kind, "tz", None) else spelt
