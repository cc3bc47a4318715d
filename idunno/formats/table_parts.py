# A table in many objects, as Spark, Hive, Athena, Dask and Polars write it.
#
# Rule 1: what could be misread is refused: parts of several formats, a table that is still being
#         written, and one whose log decides which files count.
# Rule 2: the order depends only on the names.
from __future__ import annotations

import io
import re
import zlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias
from urllib.parse import unquote

import msgspec

from idunno.base.errors import InvalidArgument, NotReady
from idunno.formats.detection import (
    GZIP,
    KNOWN_SUFFIXES,
    ZSTD,
    ZSTD_BLOCK_BYTES,
    check_not_orc,
    kind_of_bytes,
    kind_of_name,
    zstd_pieces,
)
from idunno.models.columns import listed


class TypedText(msgspec.Struct, frozen=True):
    """A key's value of a type that messages lack, such as a date."""

    text: str
    type: str  # as Arrow prints it: date32, int8, timestamp[us], timestamp[us, tz=UTC], decimal128(9, 2)

    def __str__(self) -> str:
        return self.text


Value: TypeAlias = bool | int | float | str | TypedText | None

NULL: Final = "__HIVE_DEFAULT_PARTITION__"
PACKED_HEAD_BYTES: Final = ZSTD_BLOCK_BYTES + 4096
"""Enough to recognise a compressed format: zstd decodes only whole blocks."""
_LOGGED: Final = {
    "Delta Lake": re.compile(r"(^|/)_delta_log/"),
    "Hudi": re.compile(r"(^|/)\.hoodie/"),
    "Iceberg": re.compile(r"(^|/)metadata/[^/]*\.metadata\.json"),
    "Spark streaming": re.compile(r"(^|/)_spark_metadata/"),
}
DELTA_ADVICE: Final = (
    "give the table's own folder to a dataset job, and choose partitions with --where; see `idunno docs delta-lake`"
)
_LOG_FOLDERS: Final = ("_delta_log", ".hoodie", "_spark_metadata")
_NO_PART: Final = re.compile(r"(.*[-_])?manifest|README.*|(?i:readme(\.md|\.txt|\.rst)?)|.*\._COPYING_")
"""What Redshift, authors and an unfinished `hdfs dfs -put` leave beside parts."""
UNCHECKED_LOG: Final = (
    "the folder above the input cannot be listed: if the input is part of a Delta Lake, Iceberg or Hudi table, "
    "deleted rows are scored too"
)
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,17}")
_DECIMAL: Final = re.compile(r"-?(0|[1-9][0-9]{0,8})\.(0|[0-9]{0,5}[1-9])")
"""Other spellings, such as 007 and 1.10, would not survive as numbers."""


class Part(NamedTuple):
    path: Path
    kind: str
    partition: Mapping[str, Value]
    """The columns that its folders name."""


def logs_above(key: str) -> list[str]:
    """The prefixes with a table's log, if `key` is one of its partitions or Iceberg's `data`."""
    folders = key.split("/")
    while folders and "=" in folders[-1]:
        folders.pop()
    logs = ["/".join([*folders, log]) for log in _LOG_FOLDERS] if "/".join(folders) != key else []
    return [*logs, "/".join([*folders[:-1], "metadata"])] if folders[-1:] == ["data"] else logs


def check_no_log(url: str, names: Collection[str]) -> None:
    """Raises InvalidArgument."""
    for system, pattern in _LOGGED.items():
        if any(map(pattern.search, names)):
            advice = DELTA_ADVICE if system == "Delta Lake" else "export it as plain Parquet"
            raise InvalidArgument(
                f"{url} has files of a table of {system}, which may hold deleted or uncommitted rows: {advice}"
            )


def part_names(url: str, sizes: Mapping[str, int]) -> list[str]:
    """The objects that hold rows, with part-9 before part-10. Raises InvalidArgument, NotReady."""
    check_no_log(url, sizes)
    if any("_temporary" in name.split("/") for name in sizes):
        raise NotReady(f"{url} is still being written, or its writer has failed: wait, or delete its folder _temporary")
    names = [name for name, size in sizes.items() if size and not is_hidden(name)]
    if not names:
        raise InvalidArgument(f"{url} has only empty and hidden objects: check the prefix")
    return sorted(names, key=natural_order)


def live_parts(url: str, sizes: Mapping[str, int], dead: Collection[str]) -> tuple[list[str], str]:
    """The `part_names` that belong to the table, and a note on the others. `dead`: see
    commit_markers.py. Raises InvalidArgument, NotReady."""
    live, skipped = list[str](), defaultdict[str, list[str]](list)
    for name in part_names(url, sizes):
        if name in dead:
            skipped["are uncommitted or removed, by Databricks' markers"].append(name)
        elif _NO_PART.fullmatch(name.rpartition("/")[2]):
            skipped["are not parts of the table"].append(name)
        else:
            live.append(name)
    note = "; ".join(f"skipped files that {why}: {listed(names)}" for why, names in skipped.items())
    if not live:
        raise InvalidArgument(f"{url} has no parts ({note}): check the prefix, or wait for its writer")
    return live, note


def text_parts_note(names: Iterable[str]) -> str:
    """A note on documents that are named like Spark's parts, which have a text in each line."""
    parts = [name for name in names if re.fullmatch(r"(.*/)?part-\d[^/]*", name)]
    advice = "for a row per line, write Parquet or JSON Lines"
    return f"each .txt file is one row, also {listed(parts)}: {advice}" if parts else ""


def is_hidden(name: str) -> bool:
    """Whether readers of tables skip the file."""
    return any(map(_is_hidden, name.split("/")))


def _is_hidden(segment: str) -> bool:
    return segment.startswith(".") or (segment.startswith("_") and "=" not in segment)


def natural_order(name: str) -> tuple[list[str | int], str]:
    return [int(piece) if at % 2 else piece for at, piece in enumerate(re.split(r"([0-9]+)", name))], name


def folder_values(name: str) -> dict[str, str | None]:
    """The text of a name's KEY=VALUE folders."""
    pairs = (folder.split("=", 1) for folder in name.split("/")[:-1] if "=" in folder[1:])
    return {unquote(key): None if value == NULL else unquote(value) for key, value in pairs}


def partitions(url: str, names: Sequence[str]) -> list[dict[str, Value]]:
    """For each name, the values of its KEY=VALUE folders. Raises InvalidArgument."""
    rows = []
    for name in names:
        rows.append(folder_values(name))
        if len(rows[-1]) < sum("=" in folder[1:] for folder in name.split("/")[:-1]):
            raise InvalidArgument(f"the folders of {name} in {url} name a column twice: give a longer prefix")
        if rows[-1].keys() != rows[0].keys():
            raise InvalidArgument(
                f"the folders of {names[0]} and {name} in {url} name different columns: give a prefix with one table"
            )
    types = {key: type_of([value for row in rows if (value := row[key]) is not None]) for key in rows[0]}
    return [{key: None if row[key] is None else kind(row[key]) for key, kind in types.items()} for row in rows]


def date_value(text: str) -> TypedText:
    """A key's value for an ISO date. Raises ValueError."""
    return TypedText(date.fromisoformat(text).isoformat(), "date32")


def as_times(*texts: str) -> list[datetime]:
    """The texts as instants, if all are and one has a time of day. The default zone is UTC."""
    with suppress(ValueError):
        if any(":" in text for text in texts):
            return [time.replace(tzinfo=time.tzinfo or UTC) for time in map(datetime.fromisoformat, texts)]
    return []


def type_of(values: Collection[str]) -> type:
    """int or float if that keeps the spelling of all values; else str."""
    if all(map(_INTEGER.fullmatch, values)):
        return int
    return float if all(map(_DECIMAL.fullmatch, values)) else str


def kind_of_head(name: str, head: bytes) -> str | None:
    """For an object without a known suffix, as Athena and Firehose write them. Raises
    InvalidArgument for ORC."""
    check_not_orc(name, head)
    try:
        inner = zlib.decompressobj(wbits=31).decompress(head, len(head)) if head.startswith(GZIP) else head
        inner = next(zstd_pieces(io.BytesIO(head), 2), b"") if head.startswith(ZSTD) else inner
    except (zlib.error, EOFError):
        return None
    return kind_of_bytes(head) or ("jsonl" if inner.startswith(b'{"') else None)


def unknown_format(name: str) -> InvalidArgument:
    return InvalidArgument(f"{name} is not an input that this version reads: use {KNOWN_SUFFIXES}")


def common_kind(url: str, kinds: Mapping[str, str]) -> str:
    """Of the parts with these kinds; "" for none. Raises InvalidArgument."""
    examples = {"jsonl" if kind == "json" else kind: name for name, kind in reversed(list(kinds.items()))}
    if len(examples) > 1:
        raise InvalidArgument(
            f"{url} has objects of several formats, such as {listed(sorted(examples.values()))}: give one object, or a "
            "prefix with one table"
        )
    kind = next(iter(examples), "")
    if kind not in ("", "parquet", "csv", "jsonl"):
        raise InvalidArgument(
            f"only Parquet, CSV and JSON Lines parts are joined into one table: give one object, such as {url}/{examples[kind]}"
        )
    return kind


def parts_of(url: str, folder: Path, names: Sequence[str]) -> list[Part]:
    """`folder` has the copies. Raises InvalidArgument."""
    kind = common_kind(url, {name: _kind(folder / name) for name in names})
    return [Part(folder / name, kind, values) for name, values in zip(names, partitions(url, names), strict=True)]


def _kind(path: Path) -> str:
    with path.open("rb") as file:
        kind = kind_of_name(path.name) or kind_of_head(str(path), file.read(PACKED_HEAD_BYTES))
    if kind is None:
        raise unknown_format(str(path))
    return kind
