"""Opens a local copy of a Delta table's log with `deltalake`, which gets no URL or secret."""

from __future__ import annotations

import json
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

import msgspec
import pyarrow as pa
import pyarrow.parquet

from idunno.base.errors import InvalidArgument, Unavailable
from idunno.base.installing.python import extra_command
from idunno.inputs.common.column_matching import column_spec, fold_name
from idunno.inputs.common.values import as_read
from idunno.ipc.control import LogOpened, OpenLog
from idunno.jobs.datasets.delta import (
    LAST_CHECKPOINT,
    LOG,
    LOG_FILE,
    SIDECARS,
    Change,
    Commit,
    Described,
    Footer,
    LiveFile,
    Snapshot,
    short_hash,
)
from idunno.jobs.datasets.log_entries import vector_of
from idunno.models import options
from idunno.models.columns import listed
from idunno.models.signature import takes_frame, takes_raw
from idunno.runner.datasets.delta.files import MAPPING, source_of
from idunno.runner.datasets.delta.statistics import footer_of

READER_FEATURES: Final = frozenset(
    {"columnMapping", "deletionVectors", "timestampNtz", "typeWidening", "v2Checkpoint", "vacuumProtocolCheck"}
)
LAGGING_FEATURES: Final = frozenset({"coordinatedCommits", "managedCommit"})
"""They bind only writers, but the log in the table's folder may lack the newest commits."""
_KEY_TYPES: Final = {"float": "float32", "date32[day]": "date32"}


def open_log(request: OpenLog) -> LogOpened:
    """Raises InvalidArgument, and Unavailable without the library, which another node may have."""
    try:
        from deltalake import DeltaTable
    except ImportError:
        raise Unavailable(f"Delta Lake needs an extra: run `{extra_command('delta')}` on every node") from None
    with tempfile.TemporaryDirectory() as folder, open(request.path, "rb") as copy:
        root = Path(folder)
        (root / SIDECARS).mkdir(parents=True)
        content = copy.read(request.change_bytes)
        try:
            if request.reads_footers:
                return _written(request, [footer_of(copy.read(size)) for _, size in request.files])
            for name, size in request.files:
                (root / name).write_bytes(copy.read(size))
            if missing := [name for name in _sidecars(root, request) if not (root / name).exists()]:
                return LogOpened(needed=missing)
            if table := DeltaTable(root) if request.files else None:
                _check_features(table.protocol())
            if not content:
                return _written(request, _snapshot(table, request))
            change = msgspec.msgpack.decode(content, type=Change)
            return _written(request, _commit(root, table, change) if change.job else _described(table))
        except InvalidArgument:
            raise
        except BaseException as error:
            if not is_refusal(error):
                raise
            raise InvalidArgument(f"its log cannot be read: {reason_of(error).replace(folder, '')}") from error


def is_refusal(error: BaseException) -> bool:
    """Whether `deltalake` or pyarrow rejects a log or a schema. The former also raises a plain
    Exception, and one for a panic of Rust, whose class cannot be imported."""
    from deltalake.exceptions import DeltaError

    known = (DeltaError, pa.ArrowException, ValueError, LookupError, TypeError, NotImplementedError, OverflowError)
    return isinstance(error, known) or type(error) is Exception or type(error).__name__ == "PanicException"


def reason_of(error: BaseException) -> str:
    """Its message, without the stack trace of Rust."""
    return re.split(r"\n\s+0: ", str(error))[0].replace("External error: ", "").strip()


def _written(request: OpenLog, result: Snapshot | Described | Commit | list[Footer]) -> LogOpened:
    return LogOpened(Path(request.out_path).write_bytes(msgspec.msgpack.encode(result)))


def _sidecars(root: Path, request: OpenLog) -> Iterator[str]:
    """The further files of the checkpoint. The library would follow their paths anywhere."""
    for name, _ in request.files:
        if not (match := LOG_FILE.fullmatch(name)) or not match["checkpoint"]:
            continue
        if name.endswith(".json"):
            actions = [json.loads(line) for line in (root / name).read_bytes().splitlines() if line.strip()]
        else:
            actions = pa.parquet.ParquetFile(root / name).read(["sidecar"], use_threads=False).drop_null().to_pylist()
        for path in (action["sidecar"]["path"] for action in actions if "sidecar" in action):
            if not re.fullmatch(r"[\w.-]+\.parquet", path):
                raise InvalidArgument(f"its checkpoint names a file outside {SIDECARS}: write a new checkpoint")
            yield SIDECARS + path


def _check_features(protocol: Any) -> None:
    unknown = [one for one in protocol.reader_features or () if one.removesuffix("-preview") not in READER_FEATURES]
    unknown += [one for one in protocol.writer_features or () if one.removesuffix("-preview") in LAGGING_FEATURES]
    if protocol.min_reader_version > 3:
        unknown.append(f"reader version {protocol.min_reader_version}")
    if unknown:
        raise InvalidArgument(
            f"it has table features that idunno does not read, {listed(sorted(unknown))}: score a copy without them"
        )


def _described(table: Any) -> Described:
    from idunno.runner.datasets.delta.commits import APPLICATION, check_writable

    if not table:
        return Described()
    check_writable(table)
    columns = [field.name for field in table.schema().fields]
    return Described(_live_files(table), columns, table.transaction_version(APPLICATION))


def _commit(root: Path, table: Any, change: Change) -> Commit:
    from deltalake import DeltaTable

    from idunno.runner.datasets.delta.commits import log_entry

    live, version = (_live_files(table), table.version() + 1) if table else ([], 0)
    entry = log_entry(table, live, change)
    (root / f"{LOG}{version:020}.json").write_bytes(entry)
    table = DeltaTable(root)  # an entry that it cannot read must not be published
    if not change.wants_checkpoint:
        return Commit(entry)
    table.create_checkpoint()
    checkpoint = (root / f"{LOG}{version:020}.checkpoint.parquet").read_bytes()
    return Commit(entry, checkpoint, (root / LAST_CHECKPOINT).read_bytes())


def _snapshot(table: Any, request: OpenLog) -> Snapshot:
    metadata, protocol = table.metadata(), table.protocol()
    may_map = protocol.min_reader_version == 2 or "columnMapping" in (protocol.reader_features or ())
    mapping = metadata.configuration.get("delta.columnMapping.mode", "").lower().encode() if may_map else b""
    schema = pa.schema(table.schema().to_arrow()).with_metadata({MAPPING: mapping})
    keys = {key: str(schema.field(key).type) for key in metadata.partition_columns}
    return Snapshot(
        _live_files(table),
        {key: _KEY_TYPES.get(kind, kind) for key, kind in keys.items()},
        schema.serialize().to_pybytes(),
        _columns(schema, request),
        metadata.id,
    )


def _live_files(table: Any) -> list[LiveFile]:
    actions = pa.table(table.get_add_actions())
    if not len(actions):
        return []
    keys = [actions["partition"].combine_chunks().field(key) for key in table.metadata().partition_columns]
    texts = [key.cast(pa.string()).to_pylist() for key in keys]
    vectors = actions["deletion_vector"] if "deletion_vector" in actions.column_names else pa.nulls(len(actions))
    rows = zip(actions["path"].to_pylist(), actions["size_bytes"].to_pylist(), vectors.to_pylist(), *texts, strict=True)
    return [LiveFile(unquote(path), size, values, vector and vector_of(vector)) for path, size, vector, *values in rows]


def _columns(schema: Any, request: OpenLog) -> dict[str, bool]:
    """As in Snapshot. The whole row counts as one more column, for models that name none."""
    chosen, present = options.decode(request.options), set(map(fold_name, schema.names))
    names, takes_all = set(present if chosen.keep_all else map(fold_name, chosen.keep)), False
    for signature in (as_read(one) for one in request.readers if one is not None):
        spec = column_spec(signature, chosen)
        own = set(map(fold_name, spec.names or (() if takes_raw(signature) else spec.inputs)))
        takes_dicts = takes_raw(signature) and not (takes_frame(signature) or chosen.column)
        takes_all |= takes_dicts or not own or not own <= present
        names |= own
    columns = {short_hash(_identity(one, schema.metadata[MAPPING])): fold_name(one.name) in names for one in schema}
    return columns | {short_hash(list(columns)): takes_all}


def _identity(field: Any, mapping: bytes) -> list[object]:
    """All about a column that a commit can change without a new file, except for comments."""
    children = [_identity(field.type.field(at), mapping) for at in range(field.type.num_fields)]
    return [field.name, source_of(field, mapping), children or str(field.type)]
