"""Where a volume stores each of its paths, and their first fill. No process may use it meanwhile.

`data` is stored as `data`, `~/data` as `_home/data`, and `/data` as `_root/data`. A container
knows that `/app/data` is `data`. Both spellings are recorded, so the files are still found after
a change of the setting, of the working directory, or to the sandbox.
"""

from __future__ import annotations

import hashlib
import json
import os
import posixpath
import shutil
import stat
from collections.abc import Callable, Container, Sequence
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

from idunno.base import os_errors
from idunno.formats.volume_copies import PLACES_FILE
from idunno.models.hosted.companions import folder_advice, has_companions, is_duckdb_file
from idunno.models.hosted.downloads import is_download
from idunno.models.hosted.file_kinds import DATA, FileKinds
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import UNFINISHED

RECORD_BYTES_MAX: Final = 1024 * 1024
SQLITE_JOURNALS: Final = ("-wal", "-journal")
SAMPLE_BYTES: Final = 64 * 1024
OFFERED_MAX: Final = 2_000
"""The downloads that are remembered for a place, so that 20 places fit into the record."""
_KINDS: Final = FileKinds("", "_home", in_container=False)
Warn = Callable[[str], None]
SetOwner = Callable[[Path, os.stat_result | None], None]
"""Gets a new entry of the volume, and the status of its original if it has one."""


class Place(NamedTuple):
    """Where the files of one path are. A file need not exist."""

    path: Path
    is_file: bool


class Places:
    """Those of the volume in `top`. `follows`: whether a link among the originals stands for its
    target. `deleted`: the originals that the app has deleted. All methods raise OSError."""

    def __init__(
        self,
        top: Path,
        warn: Warn,
        set_owner: SetOwner = lambda path, original: None,
        follows: Callable[[Path], bool] = lambda link: False,
        deleted: Container[str] = (),
    ) -> None:
        self._top, self._set_owner, self._follows = top, set_owner, follows
        self._warn, self._deleted = warn, deleted
        self._known, self._originals = _read(top / PLACES_FILE)

    def other_spellings(self, path: str) -> list[str]:
        place = self._known.get(posixpath.normpath(path))
        return [spelling for spelling, its in self._known.items() if its == place]

    def prepare(self, path: str, original: Path, spellings: Sequence[str] = ()) -> Place:
        """The place of a path, which is filled from `original` at its first use, under the kept
        files that it has. `spellings`: all that mean this path, the most portable one first."""
        own = posixpath.normpath(path)
        known = next(filter(None, map(self.find, [own, *spellings])), "")
        name = known or _default_place(spellings[0] if spellings else own)
        place = self._with_parents(name)
        is_file = _is_file(path, place, original)
        fingerprint, previous = self._fingerprint(original), self._originals.get(name)
        # A start that failed for lack of its downloads has not used up the first fill.
        if fingerprint and previous == "" and not _has_files(place):
            previous = UNFINISHED  # so that an interrupted fill goes on
            self._record(self._known, self._originals | {name: previous})
        if previous == UNFINISHED or (not known and not os_errors.is_file(place)):
            for ending in (*SQLITE_JOURNALS, "") if is_file else ("",):
                self._fill(Path(f"{original}{ending}"), Path(f"{place}{ending}"))
        if not is_file:
            self._make_folder(place)
        elif has_companions(own) or is_duckdb_file(str(place)):
            self._warn(folder_advice(own))
        offered = set(str(self._originals.get(f"{name}/", "")).split())
        if fingerprint and previous not in (None, UNFINISHED, fingerprint):
            added = ", with its new downloads" if self._add_downloads(original, place, offered) else ""
            is_cache = bool(self._downloads(original, place))  # the volume keeps those of other versions too
            if not is_cache or self._hides(original, place):
                self._warn(
                    f"this version brings a changed {own}, but the app sees that of its volume{added}: "
                    "keep the files that a deploy should change outside the volume's paths"
                )
        offered |= self._downloads(original, place)
        brought = {name: fingerprint or previous or "", f"{name}/": " ".join(sorted(offered)[:OFFERED_MAX])}
        self._record(dict.fromkeys([*spellings, own], name) | self._known, self._originals | brought)
        return Place(place, is_file)

    def find(self, spelling: str) -> str:
        """A path in a folder of the volume has its place there."""
        path = PurePosixPath(spelling)
        for one in (path, *path.parents):
            if (place := self._known.get(str(one))) is not None:
                return str(place / path.relative_to(one))
        return ""

    def filled(self) -> list[str]:
        """The paths that have had their first fill, in all spellings."""
        return list(self._known)

    def _with_parents(self, name: str) -> Path:
        """The app may have left links, or changed the record."""
        place = self._top
        for part in name.split("/"):
            self._make_folder(place)
            place /= part
            if part in ("", ".", "..") or os_errors.is_symlink(place):
                raise OSError(f"{name[:200]!r} is reached through a link in the volume: name the link's target")
        return place

    def _make_folder(self, folder: Path) -> None:
        if not os_errors.is_dir(folder):
            folder.mkdir()
            folder.chmod(0o777)  # an entry point may start its server as another user
            self._set_owner(folder, None)
            trees.sync(folder.parent)

    def _fill(self, original: Path, place: Path) -> None:
        """A folder exists already if it has kept files, or a path in it was set earlier. It gets
        what it lacks."""
        if is_real_folder(place) and self._is_folder(original):
            # A journal of another database would damage the volume's.
            stale = {name + ending for name in os.listdir(place) for ending in SQLITE_JOURNALS}
            for name in sorted(set(os.listdir(original)) - stale, reverse=True):  # a journal before its database
                self._fill(original / name, place / name)
        elif not os.path.lexists(place):
            unfinished = place.with_name(UNFINISHED)
            remove(unfinished)
            if self._copy(original, unfinished, str(place.relative_to(self._top))):
                trees.sync_tree(unfinished)
                unfinished.rename(place)
                trees.sync(place.parent)

    def _add_downloads(self, original: Path, place: Path, offered: set[str]) -> bool:
        """Add new weights and caches, since the app cannot download them. Returns whether there
        were any. `offered`: those of earlier versions, which stay deleted."""
        if self._downloads(original, place) <= offered:
            return False
        if not _has_files(place):
            self._fill(original, place)  # with the settings beside the weights
            return True
        names = os.listdir(original) if is_real_folder(place) and self._is_folder(original) else []
        added = [self._add_downloads(original / name, place / name, offered) for name in names]
        return any(added)

    def _hides(self, original: Path, place: Path) -> bool:
        """Whether the volume has another content for one of these files, or lacks one with data."""
        if os_errors.is_symlink(place):  # the app's links are not followed
            return not os_errors.is_symlink(original)
        if self._is_folder(original):
            return any(self._hides(original / name, place / name) for name in os.listdir(original))
        if not os.path.lexists(place):
            return _KINDS.of(str(place.relative_to(self._top))) is DATA and bool(self._fingerprint(original))
        return self._fingerprint(original) != self._fingerprint(place)

    def _downloads(self, original: Path, place: Path) -> set[str]:
        """Short digests of their paths in the volume."""
        if self._is_folder(original):
            return {one for name in os.listdir(original) for one in self._downloads(original / name, place / name)}
        path = str(place).removeprefix(f"{self._top}/")
        is_brought = is_download(path) and os.path.lexists(original)
        return {hashlib.sha256(os.fsencode(path)).hexdigest()[:12]} if is_brought else set()

    def _copy(self, original: Path, target: Path, name: str) -> bool:
        """Returns False for what is left out: a deleted file, or a pipe, socket or device."""
        if name in self._deleted or not os.path.lexists(original):
            return False
        status = self._status(original)
        if stat.S_ISLNK(status.st_mode):
            target.symlink_to(os.readlink(original))
        elif stat.S_ISDIR(status.st_mode):
            target.mkdir()
            target.chmod(status.st_mode & 0o777 | 0o700)
            for entry in os.listdir(original):
                self._copy(original / entry, target / entry, f"{name}/{entry}")
        elif stat.S_ISREG(status.st_mode):
            shutil.copyfile(original, target)
            target.chmod(status.st_mode & 0o777 | 0o600)
        else:
            return False
        self._set_owner(target, status)
        return True

    def _status(self, original: Path) -> os.stat_result:
        return original.stat(follow_symlinks=os_errors.is_symlink(original) and self._follows(original))

    def _is_folder(self, original: Path) -> bool:
        return os.path.lexists(original) and stat.S_ISDIR(self._status(original).st_mode)

    def _fingerprint(self, original: Path) -> str:
        """Of the names, sizes and beginnings of its files; "" if none has any content."""
        if self._is_folder(original):
            parts = [(name, self._fingerprint(original / name)) for name in sorted(os.listdir(original))]
            sample = "".join(ascii(part) for part in parts if part[1]).encode()
        elif (
            os_errors.is_file(original)
            and stat.S_ISREG(self._status(original).st_mode)
            and (size := original.stat().st_size)
        ):
            with original.open("rb") as file:
                sample = b"%d %b" % (size, file.read(SAMPLE_BYTES))
        else:
            sample = b""
        return hashlib.sha256(sample).hexdigest() if sample else ""

    def _record(self, known: dict[str, str], originals: dict[str, str]) -> None:
        if (known, originals) != (self._known, self._originals):
            self._known, self._originals = known, originals
            trees.write_atomically(self._top / PLACES_FILE, json.dumps([known, originals]))


def stored_at(top: Path, paths: Sequence[str]) -> list[str]:
    """Where the volume has these paths, or will have them. This changes nothing."""
    places = Places(top, warn=lambda text: None)
    return [places.find(path) or _default_place(path) for path in map(posixpath.normpath, paths)]


def recorded_places(top: Path) -> set[str]:
    """The names of its declared paths, also of those that are unset by now. SQLite keeps the
    journal of a declared file beside that file's place, so those names are among them."""
    places = set(filter(trees.is_name, _read(top / PLACES_FILE)[0].values()))
    files = [name for name in places if not is_real_folder(top / name)]
    return places.union(name + ending for name in files for ending in (*SQLITE_JOURNALS, "-shm"))


def copy_record(source: Path, target: Path) -> None:
    """Give the top folder of other files the places of a volume."""
    trees.write_atomically(target / PLACES_FILE, json.dumps(_read(source / PLACES_FILE)))


def code_refusal(path: str) -> OSError:
    return OSError(
        f"the volume path {path} has the app's own code, which no deploy could change any more: "
        "name only the folders or files with its data"
    )


def is_real_folder(path: Path) -> bool:
    return not os_errors.is_symlink(path) and os_errors.is_dir(path)


def remove(path: Path) -> None:
    if is_real_folder(path):
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def _has_files(place: Path) -> bool:
    return os_errors.is_symlink(place) or os_errors.is_file(place) or any(files for _, _, files in os.walk(place))


def _default_place(spelling: str) -> str:
    if spelling.startswith("~/"):
        return f"_home{spelling[1:]}"
    return f"_root{spelling}" if spelling.startswith("/") else spelling


def _is_file(path: str, place: Path, original: Path) -> bool:
    for one in (place, original):
        if os_errors.exists(one):
            return not os_errors.is_dir(one)
    return not path.endswith("/") and PurePosixPath(path).suffix[1:2].isalpha()


def _read(record: Path) -> tuple[dict[str, str], dict[str, str]]:
    """The place of each spelling, and the fingerprint of each place's last original, with its
    offered downloads under `PLACE/`. Without a
    valid record, each path has its default place, and keeps the files there."""
    try:
        known, originals = json.loads(trees.read_record(record, RECORD_BYTES_MAX))
        return {spelling: str(place) for spelling, place in known.items()}, dict(originals)
    except (ValueError, TypeError, AttributeError, RecursionError):
        return {}, {}
