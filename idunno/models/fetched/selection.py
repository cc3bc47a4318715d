"""Selects the downloads among the files that a start has added."""

from __future__ import annotations

import filecmp
import hashlib
import posixpath
import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.models.fetched.archives import Added
from idunno.models.fetched.record import FETCHED_BYTES_MAX, FETCHED_FILES_MAX
from idunno.models.fetched.staleness import OF_A_LIBRARY
from idunno.models.hosted.companions import is_duckdb
from idunno.models.hosted.downloads import is_download
from idunno.models.known.credential_files import is_saved_login
from idunno.models.known.weights import WEIGHTS

VOLUME: Final = "in a volume"
SECRET: Final = "with a secret's value"
DATABASE: Final = "databases"
UNFINISHED: Final = "unfinished"
BYTECODE: Final = "bytecode"
TEMPORARY: Final = "temporary files"
SETTINGS_BYTES_MAX: Final = 64 * 1024
LINKS_MAX: Final = 8
"""Of links that lead to links."""
_BY_NAME: Final = {
    BYTECODE: re.compile(r"(^|/)__pycache__(/|$)"),
    "logs": re.compile(r"\.log(\.\d+)?$|^var/log/|(^|/)(logs/|nohup\.out$)"),
    TEMPORARY: re.compile(
        r"\.(lock|pid)$|(^|/)(\.locks|xet|\.cache/(pip|uv)|\.gunicorn)(/|$)"
        r"|^(tmp/)?((?<=/)tmp\w{8}(\.\w+)?|gradio|pymp-\w+|hsperfdata_\w+|torchinductor_\w+)(/|$)"
    ),
}
_OF_A_REPOSITORY: Final = re.compile(r"(^|/)(models|datasets|spaces)--[^/]+/(blobs|snapshots|refs|\.no_exist)/")
_HUB_METADATA: Final = re.compile(r"(?P<folder>(.*/)?)\.cache/huggingface/download/(?P<name>.+)\.metadata")
_OF_A_MODEL: Final = re.compile(
    r"(model|weights)[^/]*\.(pkl|joblib|np[yz]|bin|dat|zip|t?gz|tar)$|\.model$"
    r"|(vocab|tokenizer|tokens_map|config|modules|safetensors\.index)\.json$|(vocab|merges|labels|classes)\.txt$"
)
_SQLITE: Final = b"SQLite format 3\0"


@dataclass(frozen=True, slots=True)
class Rules:
    """What one start must not store. Paths are as in Added."""

    volumes: Sequence[str] = ()
    declared_volumes: Sequence[str] = ()  # of an image; they are not mounted, and often hold a cache
    secrets: Sequence[str] = field(default=(), repr=False)
    # Secret values that a vocabulary or weights may have by chance.
    ordinary_secrets: Sequence[str] = field(default=(), repr=False)
    uploads: Sequence[Path] = ()  # of the warm requests
    existing: Collection[str] = ()  # the project's own paths, to which a link may lead
    named: Collection[str] = ()  # the names of the files that its code downloads
    after_requests: bool = False


class Selection(NamedTuple):
    """What is stored, and the reason for each file that is not."""

    kept: list[Added]
    left_out: dict[str, str]


def select(added: Sequence[Added], rules: Rules) -> Selection:
    """Raises InvalidArgument, OSError."""
    left_out = {one.path: why for one in added if (why := _why_not(one, rules))}
    files = [one for one in added if not one.is_folder and one.path not in left_out]
    left_out |= dict.fromkeys(_of_databases(files, {one.path for one in added if one.is_folder}), DATABASE)
    left_out |= dict.fromkeys(_state_in_volume(files, rules), VOLUME)
    for path in _of_local_snapshots(added, left_out):
        left_out.pop(path, None)
    remaining = {one.path: one for one in added if one.path not in left_out}
    for link in files:
        if link.link and not _leads_to_a_file(link, remaining, rules.existing):
            left_out.setdefault(link.path, "links to files that are not stored")

    # An app may take an empty folder for a finished download, so only those with files are kept.
    files = [one for one in added if not one.is_folder and one.path not in left_out]
    needed = {folder for one in files for folder in folders_above(one.path)}
    kept = [*files, *(one for one in added if one.is_folder and one.path in needed)]
    check_limits(len(kept), sum(one.size for one in kept))
    return Selection(
        kept, {one.path: left_out[one.path] for one in added if one.path in left_out and not one.is_folder}
    )


def check_limits(count: int, size: int) -> None:
    """Raises InvalidArgument."""
    if count > FETCHED_FILES_MAX or size > FETCHED_BYTES_MAX:
        limit = f"{FETCHED_FILES_MAX:,} files" if count > FETCHED_FILES_MAX else f"{FETCHED_BYTES_MAX / 1e9:g} GB"
        raise InvalidArgument(f"the start has added more than {limit}, which is the limit: make it download less")


def folders_above(path: str) -> Iterator[str]:
    """From the nearest up, without the root."""
    while path := path.rpartition("/")[0]:
        yield path


def is_within(path: str, places: Collection[str]) -> bool:
    return path in places or any(folder in places for folder in folders_above(path))


def _why_not(one: Added, rules: Rules) -> str:
    if one.path.endswith((".incomplete", ".partial", ".part")):
        return UNFINISHED
    if not _OF_A_REPOSITORY.search(one.path) and not WEIGHTS.search(one.path):
        if is_saved_login(one.path):
            return "credentials"
        for why, pattern in _BY_NAME.items():
            if pattern.search(one.path):
                return why
    is_unmounted = is_within(one.path, rules.declared_volumes) and not is_within(one.path, rules.volumes)
    if is_unmounted and not is_download(one.path):
        return VOLUME
    if one.content is not None and any(filecmp.cmp(one.content, file, shallow=False) for file in rules.uploads):
        return "uploads of --warm"
    return SECRET if _has_secret(one, rules) else ""


def _has_secret(one: Added, rules: Rules) -> bool:
    is_in_name = any(value in one.path or value in one.link for value in rules.secrets)
    if is_in_name and not _OF_A_REPOSITORY.search(one.path):
        return True
    may_be_settings = one.size <= SETTINGS_BYTES_MAX and not is_download(one.path)
    values = [*rules.secrets, *(rules.ordinary_secrets if may_be_settings else ())]
    if not values or not _contains(one, [value.encode(errors="surrogateescape") for value in values]):
        return False
    if _is_hub_blob(one):
        return False
    if WEIGHTS.search(one.path):
        raise InvalidArgument(f"{one.path} has a secret's value, so it cannot be stored: fetch without that secret")
    return True


def _contains(one: Added, values: Sequence[bytes]) -> bool:
    overlap, window = max(map(len, values)), b""
    for piece in one.pieces():
        window = window[-overlap:] + piece
        if any(value in window for value in values):
            return True
    return False


def _is_hub_blob(one: Added) -> bool:
    """A file that has the hub's hash as its name is as the hub has sent it."""
    return bool(_OF_A_REPOSITORY.search(one.path)) and _has_etag(one, posixpath.basename(one.path))


def _of_local_snapshots(added: Sequence[Added], left_out: Collection[str]) -> list[str]:
    """Those left out that the hub has sent to a `local_dir`, and that the app has not changed.
    Offline, its library refuses a snapshot that lacks any file."""
    candidates = {one.path: one for one in added if one.path in left_out}
    paths = []
    for metadata in added:
        parts = _HUB_METADATA.fullmatch(metadata.path)
        if parts is None or (file := candidates.get(parts["folder"] + parts["name"])) is None:
            continue
        match next(metadata.pieces(), b"").decode(errors="replace").split():
            case [_commit, etag, *_] if _has_etag(file, etag):
                paths += [file.path, metadata.path]
    return paths


def _has_etag(one: Added, etag: str) -> bool:
    """The hub's is a large file's SHA-256, and else Git's hash."""
    hasher = hashlib.sha256() if len(etag) == 64 else hashlib.sha1(b"blob %d\0" % one.size, usedforsecurity=False)
    for piece in one.pieces():
        hasher.update(piece)
    return hasher.hexdigest() == etag


def _of_databases(files: Sequence[Added], new_folders: Collection[str]) -> list[str]:
    """They hold what the warm requests have written. Chroma keeps its index beside its database."""
    databases = {one.path for one in files if not is_download(one.path) and next(one.pieces(), b"").startswith(_SQLITE)}
    with_downloads = {folder for one in files if is_download(one.path) for folder in folders_above(one.path)}
    folders = {posixpath.dirname(path) for path in databases if path.endswith("/chroma.sqlite3")}
    places = databases | (folders.intersection(new_folders) - with_downloads)
    return [one.path for one in files if is_within(_without_journal(one.path), places)]


def _state_in_volume(files: Sequence[Added], rules: Rules) -> list[str]:
    """A volume must not begin with the data of warm requests, or with files that belong to a
    database. Where there may be such, only what is known as a download fills it."""
    in_volume = [one for one in files if is_within(_without_journal(one.path), rules.volumes)]
    databases = {one.path for one in in_volume if _is_database(next(one.pieces(), b""))}
    if not databases and not rules.after_requests:
        return []
    paths = (one.path for one in in_volume)
    return [path for path in paths if _without_journal(path) in databases or not _is_known_download(path, rules)]


def _is_database(start: bytes) -> bool:
    return start.startswith(_SQLITE) or is_duckdb(start)


def _is_known_download(path: str, rules: Rules) -> bool:
    is_named = posixpath.basename(path) in rules.named
    return is_named or is_download(path) or bool(OF_A_LIBRARY.search(path) or _OF_A_MODEL.search(path))


def _without_journal(path: str) -> str:
    return re.sub(r"(-wal|-shm|-journal|\.wal)$", "", path)


def _leads_to_a_file(link: Added, kept: dict[str, Added], existing: Collection[str]) -> bool:
    for _ in range(LINKS_MAX):
        target = posixpath.normpath(posixpath.join(posixpath.dirname(link.path), link.link)).lstrip("/")
        if target not in kept:
            return target in existing
        link = kept[target]
        if not link.link:
            return True
    return False
