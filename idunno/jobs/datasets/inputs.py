"""Selects the inputs among the files of a listing, by the rules of any job's folder or prefix."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence, Set
from functools import partial
from typing import Final, NamedTuple, cast, get_args

from idunno.base.errors import InvalidArgument, NotReady
from idunno.base.text import join_notes
from idunno.formats import commit_markers, members, table_parts
from idunno.formats.detection import kind_of_name
from idunno.formats.members import media_of
from idunno.formats.table_parts import Value
from idunno.jobs import urls
from idunno.jobs.datasets.delta import DeltaInput
from idunno.jobs.datasets.manifest import Manifest
from idunno.jobs.datasets.pieces import TABLE_KINDS, Kind
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.store import SPECIAL, Entry
from idunno.models.columns import listed
from idunno.models.signature import IMAGE, Signature, takes_files, takes_media, takes_text

_TABLES: Final = ("parquet", "csv", "json", "jsonl")
_METADATA: Final = re.compile(r"(.*/)?metadata\.(parquet|csv|jsonl)")
"""The table that describes a folder of images or recordings, in Hugging Face's layout."""
_PACKED: Final = (".parquet", ".arrow", ".tar", ".tar.gz", ".tgz", ".zip")
_STRAY: Final = re.compile(
    r"LICENSE|COPYING|README|NOTICE|AUTHORS|CHANGELOG|VERSION|Makefile|[A-Z0-9]*SUMS"
    r"|.*\.(sh|bat|ps1|sha1|sha512|sfv|part|partial|tmp|crdownload|aria2)"
)
"""Licences, checksums, scripts and unfinished downloads, which do not show an input's kind."""


class Listing(NamedTuple):
    folder: str
    files: Sequence[Entry]
    is_one_file: bool = False  # the user has named it
    markers: Mapping[str, bytes] = {}  # see commit_markers.py
    may_have_log: bool = False  # it could be part of a table, whose log the user may not list


class Inputs(NamedTuple):
    folder: str
    kind: Kind
    files: list[Entry]
    partitions: dict[str, dict[str, Value]]  # by relative folder
    note: str = ""
    delta: DeltaInput | None = None
    empty: Sequence[str] = ()  # tables of 0 bytes, which are not among the files
    key_types: dict[str, str] | None = None  # once they are settled (keys.py)
    misfits: Mapping[str, str] = {}  # the error of each folder whose value does not fit its key's type
    listed: Set[str] = frozenset()  # the names of all files that are there, selected or not
    doubtful: Set[str] = frozenset()  # folders whose missing files may only have been compacted
    copied: Set[str] = frozenset()  # files whose new versions may only come from a copy
    has_media: bool = False  # its tables have a column of media
    padded: tuple[str, ...] = ()  # as in Piece

    @property
    def keys(self) -> dict[str, str]:
        """Of the partitions, each with the name of its type."""
        if self.delta is not None:
            return dict(self.delta.keys)
        if self.key_types is not None:
            return self.key_types
        cells = (cell for values in self.partitions.values() for cell in values.items())
        types = {key: getattr(value, "type", type(value).__name__) for key, value in cells if value is not None}
        return {key: types.get(key, "") for key in next(iter(self.partitions.values()))}


def folder_of(name: str) -> str:
    return name[: name.rfind("/") + 1]


class FixedKind(NamedTuple):
    """The kind of input that earlier runs have scored, so that a stray file cannot change it."""

    kind: Kind
    names: Set[str]  # of their inputs
    is_described: bool  # they read only the `metadata` tables of folders of media

    def fits(self, name: str, signature: Signature | None, *, has_media_column: bool) -> bool:
        own, kind = name.rpartition("/")[2], kind_of_name(name)
        if name in self.names:
            return True
        if self.kind == "shards":
            return kind == "tar"
        if self.kind == "documents":
            return own.lower().endswith(".txt")
        if self.kind == "media":
            return takes_files(signature) or not name.lower().endswith(_PACKED)
        if kind is None or table_parts.is_hidden(name):  # parts of Hive and Hadoop have no suffix
            is_unnamed = not self.kind or "." not in own or table_parts.is_hidden(name)
            return has_media_column or (is_unnamed and not _is_stray(name))
        if has_media_column and (kind not in _TABLES or bool(_METADATA.fullmatch(name)) != self.is_described):
            return kind not in _TABLES
        return kind == self.kind or (kind, self.kind) == ("json", "jsonl")


def fixed_kind(last: Manifest | None, spec: DatasetSpec) -> FixedKind | None:
    """None if there are no results yet, or if `--column` now says that other files are meant."""
    if last is None or last.options.get("column") != spec.column:
        return None
    names = {file.name for part in last.parts if part.rows > part.row_errors for file in part.inputs}
    kind = next((one for one in get_args(Kind) if one == last.options.get("input_format")), None)
    return FixedKind(kind, names, all(map(_METADATA.fullmatch, names))) if names and kind is not None else None


def select_inputs(
    listing: Listing,
    signature: Signature | None,
    selection: Selection,
    *,
    has_media_column: bool = False,
    fixed: FixedKind | None = None,
) -> Inputs:
    """Raises InvalidArgument."""
    files = _selected(listing, selection)
    guess = partial(_guessed_inputs, listing, signature, selection, has_media_column)
    own = [one for one in files if fixed is None or fixed.fits(one.name, signature, has_media_column=has_media_column)]
    if fixed is not None and 0 < len(own) < len(files):
        # If the model no longer takes that kind, or no such file is left, all files are considered.
        try:
            if (inputs := guess(own)).kind == fixed.kind:
                return _with_skipped(inputs, fixed, sorted({file.name for file in files} - {file.name for file in own}))
        except InvalidArgument:
            if fixed.kind in TABLE_KINDS and any(file.name in fixed.names for file in own):
                raise  # among all files, a skipped one would get the blame
    return guess(files)


def _with_skipped(inputs: Inputs, fixed: FixedKind, names: Sequence[str]) -> Inputs:
    """Raises InvalidArgument for tables of another format, whose rows may be meant to be scored."""
    note = f"skipped files of another kind than earlier runs have scored: {listed(names)}"
    tables = [name for name in names if kind_of_name(name) in _TABLES]
    if tables and inputs.kind in TABLE_KINDS and not fixed.is_described:
        raise InvalidArgument(
            f"earlier runs have scored only {inputs.kind or 'other'} files: convert {listed(tables)}, or give --exclude"
        )
    return inputs._replace(note=join_notes(note, inputs.note))


def _selected(listing: Listing, selection: Selection) -> list[Entry]:
    url, is_one = listing.folder, listing.is_one_file
    files = [
        one for one in listing.files if is_one or (members.is_user_file(one.name) and not one.name.endswith("_SUCCESS"))
    ]
    if not files:
        advice = (
            "give a folder, and its pattern with --include"
            if "*" in url
            else "check the URL, and that all nodes reach it"
        )
        raise InvalidArgument(f"{url} does not exist, or has no files: {advice}")
    files = [file for file in files if selection.takes(file.name)]
    if not files:
        raise InvalidArgument(f"no file in {url} passes --include, --exclude and --where: check them")
    return files


def _guessed_inputs(
    listing: Listing, signature: Signature | None, selection: Selection, has_media_column: bool, files: list[Entry]
) -> Inputs:
    url, is_one, names = listing.folder, listing.is_one_file, {file.name for file in listing.files}
    files, kind, skipped = _packed_media(files, signature, has_media_column)
    empty = {file.name for file in files if not file.size}
    kind, note = _grouped_kind(files, signature, is_one) if kind is None else kind, ""
    if kind == "media" and (not takes_files(signature) or media_of(signature) is members.RECORDINGS):
        places, note = members.choose([file.name for file in files], media_of(signature))
        files = [files[place] for place in places]
    elif kind == "documents":
        others = [file.name for file in files if not _is_text(file)]
        files, note = (
            list(filter(_is_text, files)),
            f"skipped files that are not .txt: {listed(others)}" if others else "",
        )
    elif not kind:
        if any(kind_of_name(file.name) in _TABLES for file in files):
            parts = [file for file in files if not _is_stray(file.name)]
            files, skipped = parts, join_notes(skipped, _others_note("skipped files that are not tables", files, parts))
        files, note, dead = (files, "", ()) if is_one else _tables(listing, files, selection)
        names.difference_update(dead)
        kind = _table_kind(url, files)
        if listing.may_have_log and kind == "parquet":
            note = "; ".join(filter(None, (note, table_parts.UNCHECKED_LOG)))
    note = "; ".join(filter(None, (skipped, note, _whole_files_note(kind, files))))
    for file in files:
        urls.join(url, file.name)
        if file.version == SPECIAL:
            raise InvalidArgument(
                f"{url}{file.name} is a link, a special file, or has a name that is not UTF-8: replace it"
            )
    examples = {folder_of(file.name): file.name for file in files}
    partitions = table_parts.partitions(url, list(examples.values()))
    selection.check_keys(table_parts.folder_values(files[0].name))
    empty.difference_update(file.name for file in files)
    by_folder = dict(zip(examples, partitions, strict=True))
    return Inputs(url, kind, files, by_folder, note, empty=sorted(empty), listed=names, has_media=has_media_column)


def _packed_media(
    files: list[Entry], signature: Signature | None, has_column: bool
) -> tuple[list[Entry], Kind | None, str]:
    """A media model's inputs, their kind if they are tables or shards, and a note on the others."""
    if not takes_media(signature):
        return files, None, ""
    media, kinds = media_of(signature), {file: kind_of_name(file.name) for file in files}
    metadata = [file for file in files if _METADATA.fullmatch(file.name)]
    if has_column:
        tables = [file for file in files if kinds[file] in _TABLES]
        parts = [file for file in tables if kinds[file] == "parquet" and not _METADATA.fullmatch(file.name)]
        chosen = parts or metadata or tables or [file for file in files if "." not in file.name.rpartition("/")[2]]
        if chosen:
            return chosen, "", _others_note("files beside the tables are read only if a row names them", files, chosen)
    elif not takes_files(signature) or media is members.RECORDINGS:
        annotated = members.in_shards(media)
        shards = [file for file in files if kinds[file] == "tar"]
        has_loose = any(
            kinds[file] != "tar" and not _is_stray(file.name) and members.is_input(file.name, annotated)
            for file in files
        )
        if shards and not has_loose:
            return shards, "shards", _others_note("skipped files that are not shards", files, shards)
        if metadata and has_loose and not takes_files(signature):
            loose = [file for file in files if not _METADATA.fullmatch(file.name)]
            return loose, None, _others_note("skipped tables, whose rows --column file_name would score", files, loose)
    return files, None, ""


def _others_note(text: str, files: Sequence[Entry], chosen: Sequence[Entry]) -> str:
    others = sorted({file.name for file in files} - {file.name for file in chosen})
    return f"{text}: {listed(others)}" if others else ""


def _whole_files_note(kind: Kind, files: Sequence[Entry]) -> str:
    """A note on files that are one row each, although they seem to hold many."""
    names = (file.name for file in files)
    if kind == "media" and (packed := [name for name in names if name.lower().endswith(_PACKED)]):
        return f"each file is one row, also {listed(packed)}: give --column for a table's rows, and unpack an archive"
    return table_parts.text_parts_note(names) if kind == "documents" else ""


def _grouped_kind(files: Sequence[Entry], signature: Signature | None, is_one: bool) -> Kind:
    """A table of labels may lie among images, but a chart beside Parquet parts is not the input."""
    if signature is None:
        return ""
    kinds = {kind_of_name(file.name) for file in files}
    has_images = "image" in kinds or (kinds == {None} and signature.inputs[0].meaning == IMAGE)
    are_texts = any(map(_is_text, files)) and all(
        _is_text(one) or kind_of_name(one.name) in (None, "image") for one in files
    )
    if are_texts and not is_one and takes_text(signature) and not takes_files(signature):
        return "documents"
    return "media" if takes_files(signature) or (has_images and "parquet" not in kinds) else ""


def _is_stray(name: str) -> bool:
    return bool(_STRAY.fullmatch(name.rpartition("/")[2]))


def _is_text(file: Entry) -> bool:
    return file.name.lower().endswith(".txt")


def _tables(
    listing: Listing, chosen: Sequence[Entry], selection: Selection
) -> tuple[list[Entry], str, Collection[str]]:
    """The parts among the chosen files, a note, and the files that commit markers show to be dead.
    No pattern hides a log or a running write."""
    url, by_name = listing.folder, {file.name: file for file in listing.files}
    table_parts.check_no_log(url, by_name)
    sizes = {file.name: file.size or int(file.version == SPECIAL) for file in chosen}
    writes = {
        name.partition("_temporary/")[0]: name
        for name in by_name
        if "_temporary/" in name and not selection.excludes(name) and selection.covers(name)
    }
    sizes |= {
        name: 0 for folder, name in writes.items() if name not in sizes and any(one.startswith(folder) for one in sizes)
    }
    try:
        dead = commit_markers.dead_parts(url, by_name, listing.markers)
        names, note = table_parts.live_parts(url, sizes, dead)
    except NotReady as error:
        raise InvalidArgument(str(error)) from error
    return [by_name[name] for name in names], note, dead


def _table_kind(url: str, files: Sequence[Entry]) -> Kind:
    kinds = {file.name: kind for file in files if (kind := kind_of_name(file.name))}
    for name, kind in kinds.items():
        if kind not in _TABLES:
            beside = next((f" beside {other}" for other in kinds if kinds[other] != kind), "")
            raise InvalidArgument(
                f"{url}{name} cannot be part of a dataset{beside}: give a folder of only Parquet, CSV or JSON Lines "
                "files, or of only images, recordings or texts"
            )
    return cast(Kind, table_parts.common_kind(url, kinds))
