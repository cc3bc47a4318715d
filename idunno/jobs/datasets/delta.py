"""Delta Lake tables: which files of a log make the newest snapshot, and where its paths lead."""

from __future__ import annotations

import hashlib
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple
from urllib.parse import quote

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.formats.table_parts import NULL
from idunno.jobs import urls
from idunno.jobs.datasets.pieces import Natural
from idunno.jobs.store import Entry

LOG: Final = "_delta_log/"
SIDECARS: Final = f"{LOG}_sidecars/"
LAST_CHECKPOINT: Final = f"{LOG}_last_checkpoint"
LOG_FILE: Final = re.compile(
    r"_delta_log/(?P<version>[0-9]{20})"
    r"(?P<checkpoint>\.checkpoint(\.[0-9]{10}\.(?P<parts>[0-9]{10})|\.[0-9a-f-]{36})?)?\.(json|parquet)"
)
RUN_TAG: Final = re.compile(r"\.run-[0-9a-f]{16}(?=\.[0-9]+\.parquet$)")
"""In the name of a table's part, which must never be used again."""
_ESCAPED: Final = re.compile(r"""[\x00-\x1f\x7f-\x9f"#%'*/:=?\\{\[\]^]""")
"""In the name of a partition's folder, as by Hive."""


class Vector(msgspec.Struct, frozen=True, gc=False):
    """A deletion vector: the bytes [start, end) of a file, or `inline` without a path."""

    path: str
    start: Natural = 0
    end: Natural = 0
    inline: bytes = b""


class LiveFile(msgspec.Struct, frozen=True, gc=False):
    """A data file of a snapshot."""

    path: str  # relative to the table, or a URL
    size: Natural
    partition: list[str | None]  # for each key
    vector: Vector | None

    @property
    def id(self) -> tuple[str, Vector | None]:
        return self.path, self.vector


class Bundle(msgspec.Struct, frozen=True):
    """Files that OPTIMIZE has made, and the earlier files whose rows they have, in any order."""

    files: list[LiveFile]
    sources: list[LiveFile]


class Snapshot(msgspec.Struct, frozen=True):
    """The newest version of a table. Only sandboxed processes look inside `schema`."""

    files: list[LiveFile]
    keys: dict[str, str]  # each with its type, as in TypedText
    schema: bytes
    columns: dict[str, bool]  # by a hash of its name, source and type: whether the job reads it
    table: str = ""  # its id, which a copy keeps


class StoredFile(msgspec.Struct, frozen=True, gc=False):
    """A file that a log names. Its version is ABSENT if it does not exist."""

    folder: str
    entry: Entry


class DataFile(msgspec.Struct, frozen=True, gc=False):
    """Where the bytes of an input are. The input itself is named after its partition."""

    stored: StoredFile
    vector: Vector | None = None
    vector_file: StoredFile | None = None

    def as_input(self, name: str) -> Entry:
        """A new vector changes neither the file's name nor its own version."""
        entry = self.stored.entry
        return Entry(name, entry.size, f"{entry.version} {short_hash(self.vector)}" if self.vector else entry.version)


class DeltaInput(NamedTuple):
    """What reading the inputs of a snapshot takes. A split has only the first two fields."""

    schema: bytes
    files: dict[str, DataFile]  # by the input's name
    keys: Mapping[str, str] = {}
    columns: Mapping[str, bool] = {}
    table: str = ""  # as in Snapshot
    bundles: Sequence[Bundle] = ()  # their sources are the inputs, in place of their files
    pulled_in: Sequence[str] = ()  # as in Manifest


class ColumnHistory(msgspec.Struct, frozen=True):
    """The hashes of an input's columns, which a commit can change without touching a file."""

    epoch: int = 0  # an option of the parts, so all are scored again when it grows
    read: frozenset[str] = frozenset()
    dropped: frozenset[str] = frozenset()

    def after(self, columns: Mapping[str, bool]) -> ColumnHistory:
        """A new column is null in all old files, unless RESTORE has brought it back."""
        read = frozenset(column for column, is_read in columns.items() if is_read)
        if self.read <= columns.keys() and self.dropped.isdisjoint(read):
            return ColumnHistory(self.epoch, self.read | read, self.dropped)
        return ColumnHistory(self.epoch + 1, read, (self.dropped | self.read).difference(columns))


class Footer(msgspec.Struct, frozen=True, gc=False):
    """What the log needs to know of a part."""

    schema: bytes = b""
    statistics: str = ""  # as JSON
    needed: int = 0  # if the footer was incomplete: its size


class TablePart(msgspec.Struct, frozen=True, gc=False):
    """A part that an output's table gets."""

    name: str
    size: int
    partition: dict[str, str | None]
    statistics: str


class Change(msgspec.Struct, frozen=True):
    """A commit to an output's table. Without a job, the table is only described."""

    job: str = ""
    keys: dict[str, str] = {}  # each with its type, as in the manifest
    staying: list[str] = []  # the table's other files are removed
    added: list[TablePart] = []
    schemas: list[bytes] = []  # of the added parts
    parts: list[str] = []  # all whose rows the table will have, also in compacted files
    wants_checkpoint: bool = False


class Described(msgspec.Struct, frozen=True):
    """An output's table."""

    files: list[LiveFile] = []
    columns: list[str] = []
    left: int | None = None  # the `state_of` the table that idunno's last commit has left


class Commit(msgspec.Struct, frozen=True):
    """The files that make a Change. The last two are empty unless it wants a checkpoint."""

    entry: bytes
    checkpoint: bytes = b""
    last_checkpoint: bytes = b""


def state_of(parts: Iterable[str], columns: Iterable[str]) -> int:
    """A hash of an output's table, which shows whether another program has changed its rows."""
    return int(short_hash((sorted(parts), sorted(columns))), 16)


def short_hash(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value)).hexdigest()[:15]


def has_log(files: Iterable[Entry]) -> bool:
    return any(file.name.startswith(LOG) for file in files)


def log_segment(folder: str, files: Iterable[Entry]) -> tuple[int, list[Entry]]:
    """The newest version, or -1, and its files: the last complete checkpoint, and all later
    entries. Raises InvalidArgument if one is missing."""
    entries, complete = dict[int, Entry](), {-1: list[Entry]()}
    checkpoints: dict[tuple[int, int], list[Entry]] = defaultdict(list)
    for file in files:
        if (match := LOG_FILE.fullmatch(file.name)) is None:
            continue
        version, count = int(match["version"]), int(match["parts"] or 1)
        if not match["checkpoint"]:
            entries[version] = file
        elif file.size:  # else its writer has failed
            (parts := checkpoints[version, count]).append(file)
            if len(parts) == count:
                complete[version] = parts[:]
    first, last = max(complete), max(complete.keys() | entries.keys())
    if (gap := next((one for one in range(first + 1, last) if one not in entries), None)) is not None:
        raise InvalidArgument(f"the log of the Delta table {folder} lacks version {gap}: restore it, or copy it again")
    return last, [*complete[first], *(entries[one] for one in range(first, last + 1) if one in entries)]


def resolve(table: str, path: str) -> tuple[str, str]:
    """The folder and the name of a file that the log names. Raises InvalidArgument."""
    path = re.sub(r"^(file:)?/+", f"{urls.FILE}/", path)  # Hadoop writes file:/PATH
    try:
        url = urls.canonical(path) if re.match(r"[A-Za-z][A-Za-z0-9+.-]*:/", path) else urls.join(table, path)
    except InvalidArgument as error:
        raise InvalidArgument(f"the log of the Delta table {table} names a file that is not read: {error}") from None
    return (table, url.removeprefix(table)) if url.startswith(table) else urls.split(url)


def input_names(snapshot: Snapshot) -> list[str]:
    """Each file's name in KEY=VALUE folders. Its real folders may be random, or have old names."""
    names = [partition_folder(snapshot.keys, file.partition) + file.path.rpartition("/")[2] for file in snapshot.files]
    counts = Counter(names)
    return [
        f"{name}.{short_hash(file.path)}" if counts[name] > 1 else name
        for name, file in zip(names, snapshot.files, strict=True)
    ]


def partition_folder(keys: Mapping[str, str], values: Sequence[str | None]) -> str:
    """Timestamps are spelt as Spark does, and as users write them in `--where`."""
    folder = ""
    for (key, kind), value in zip(keys.items(), values, strict=True):
        text = value.removesuffix("Z").removesuffix(".000000") if value and "timestamp" in kind else value
        folder += f"{_escape(key)}={_escape(text or NULL)}/"
    return folder


def _escape(text: str) -> str:
    return _ESCAPED.sub(lambda match: quote(match[0], safe=""), text)
