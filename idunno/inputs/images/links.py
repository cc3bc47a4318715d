# Finds the member that a link in an archive stands for.
#
# Rule 1: only the archive's own names are looked up, so no link leads to a file outside it.
# Rule 2: names mean what they would after extraction: a hard link names an earlier member, and a
#         symbolic link the last member with that name.
from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from functools import cached_property
from typing import Final, Literal, NamedTuple

from idunno.formats.members import from_tar
from idunno.inputs.common.rows import Bad

HOPS_MAX: Final = 40
"""As in Linux."""
TARGET_BYTES_MAX: Final = 4096
MISSING: Final = "is not in the archive: add it, or archive the files instead of their links"
_OUTSIDE: Final = "is outside the archive: archive the files instead of their links, as with tar -h"
_ROOT: Final = "/"


class Entry(NamedTuple):
    """A member, as far as links are concerned."""

    name: str
    kind: Literal["file", "folder", "hard link", "symbolic link", "other"]
    target: str = ""

    @property
    def is_link(self) -> bool:
        return self.kind in ("hard link", "symbolic link")

    @property
    def is_repeat(self) -> bool:
        """GNU tar stores a file that it is given twice as a hard link to itself."""
        return self.kind == "hard link" and _parts(self.name) == _parts(self.target)


class Links:
    """The links among all `entries` of an archive. `missing`: the error for an absent target."""

    def __init__(self, entries: Sequence[Entry], missing: str = MISSING) -> None:
        self._entries, self._missing = entries, missing
        self._last: dict[tuple[str, ...], int] = {}
        self._originals: dict[int, int] = {}  # of the hard links to earlier members
        for place, entry in enumerate(entries):
            if entry.kind == "hard link" and (earlier := self._last.get(_parts(entry.target))) is not None:
                self._originals[place] = self._originals.get(earlier, earlier)
            self._last[_parts(entry.name)] = place

    def resolve(self, link: int) -> int | Bad:
        """The position of the file that the link at this position leads to."""
        start = self._entries[link]
        found = self._follow(link, _parts(start.name))
        if isinstance(found, int):
            return found
        return Bad(f"is a {start.kind} to {from_tar(start.target)[:200]!r}, which {found}")

    def _follow(self, place: int, path: tuple[str, ...]) -> int | str:
        """The position of a file, or why there is none. The entry at `place` is at `path`."""
        rest: tuple[str, ...] = ()
        for _ in range(HOPS_MAX + 1):
            place = self._originals.get(place, place)
            entry = self._entries[place]
            if not entry.is_link:
                return place if entry.kind == "file" else self._why_no_file(path)
            if not 0 < len(entry.target) <= TARGET_BYTES_MAX:
                return "is not a valid path"
            is_relative = entry.kind == "symbolic link" and not entry.target.startswith(_ROOT)
            if (reached := self._walk(path[:-1] if is_relative else (), _parts(entry.target) + rest)) is None:
                return _OUTSIDE
            path, rest = reached
            if path not in self._last:
                return self._why_no_file(path)
            place = self._last[path]
        return f"leads into a loop, or through more than {HOPS_MAX} links"

    def _walk(self, path: tuple[str, ...], steps: tuple[str, ...]) -> tuple[tuple[str, ...], tuple[str, ...]] | None:
        """The path of the first link on the way or of its end, and the steps that are left. None:
        the way leaves the archive."""
        for taken, step in enumerate(steps, 1):
            if step == ".." and path in ((), (_ROOT,)):
                return None
            path = path[:-1] if step == ".." else (*path, step)
            place = self._last.get(path)
            if place is not None and self._entries[self._originals.get(place, place)].is_link:
                return path, steps[taken:]
        return path, ()

    def _why_no_file(self, path: tuple[str, ...]) -> str:
        if self._is_folder(path):
            return "is a folder: its files are rows only under their own names"
        if path in self._last:
            return "is not a regular file"
        return _OUTSIDE if path[0] == _ROOT else self._missing

    def _is_folder(self, path: tuple[str, ...]) -> bool:
        """Many archives have no entries for folders. What is in one follows it in sorted order."""
        if not path or (path in self._last and self._entries[self._last[path]].kind == "folder"):
            return True
        after = bisect_right(self._sorted_paths, path)
        return after < len(self._sorted_paths) and self._sorted_paths[after][: len(path)] == path

    @cached_property
    def _sorted_paths(self) -> list[tuple[str, ...]]:
        return sorted(self._last)


def _parts(path: str) -> tuple[str, ...]:
    """An absolute path matches only the absolute names that `tar -P` writes."""
    parts = tuple(part for part in path.split("/") if part not in ("", "."))
    return (_ROOT, *parts) if path.startswith(_ROOT) else parts
