"""The names that a volume gives to the paths of a layer. They are those of declared paths.

`x` is in the working directory, `_home/x` in the home, and `_root/x` elsewhere in a container. A
file whose name a declared path has, or once had, is stored below `_kept`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from idunno.formats.volume_copies import DELETED_FILE, PLACES_FILE

HOME, ROOT, KEPT = "_home", "_root", "_kept"
WORKING: Final = "_working"
"""Only below KEPT."""
RESERVED: Final = frozenset((HOME, ROOT, KEPT, PLACES_FILE, DELETED_FILE))
"""In a volume's top folder."""
SOURCES: Final = ("", HOME, ROOT, *(f"{KEPT}/{tag}" for tag in (WORKING, HOME, ROOT)))
"""The folders of a volume that stand for a base."""


class Bases(NamedTuple):
    """Folders of a layer, relative to its root, which is "". None: it is not known."""

    working: str | None
    home: str | None
    in_container: bool = False

    def name_of(self, path: str, places: Collection[str] = ()) -> str:
        """`places`: the names of the volume's declared paths, also of earlier ones."""
        tag, rest = self._split(path)
        name = rest if tag == WORKING else joined(tag, rest)
        is_taken = tag == WORKING and rest.partition("/")[0] in RESERVED
        return joined(KEPT, tag, rest) if is_taken or (places and is_within(name, places)) else name

    def path_of(self, name: str) -> str | None:
        """None: this layer has no such place."""
        tag, _, rest = name.removeprefix(f"{KEPT}/").partition("/")
        if name.partition("/")[0] not in RESERVED:
            tag, rest = WORKING, name
        base = _by_tag(self).get(tag)
        return None if base is None else joined(base, rest)

    def path_of_declared(self, spelling: str) -> str | None:
        """As `path_of`, for a value of `--volume`."""
        if spelling.startswith("~/"):
            return self.path_of(joined(HOME, spelling[2:].rstrip("/")))
        return self.path_of(joined(ROOT, spelling.strip("/")) if spelling.startswith("/") else spelling.rstrip("/"))

    def shown(self, path: str) -> str:
        """As the app's owner knows it."""
        tag, rest = self._split(path)
        return {WORKING: "", HOME: "~/", ROOT: "/"}[tag] + rest

    def roots(self, places: Collection[str]) -> list[tuple[str, str]]:
        """The paths whose names do not follow from that of their folder, with these names. Each
        comes before the folders that it lies in."""
        paths = [*_by_tag(self).values(), *map(self.path_of, places)]
        paths += [] if self.working is None else [joined(self.working, name) for name in RESERVED]
        return [(path, self.name_of(path, places)) for path in sorted({one for one in paths if one is not None})[::-1]]

    def _split(self, path: str) -> tuple[str, str]:
        """The tag of its base, and the path from there on."""
        for tag, base in _by_tag(self).items():
            if (rest := below(path, base)) is not None:
                return tag, rest
        raise AssertionError("the root of a layer is a base")


@lru_cache(maxsize=16)
def _by_tag(bases: Bases) -> dict[str, str]:
    """The innermost first."""
    all_bases = {WORKING: bases.working, HOME: bases.home, ROOT: "" if bases.in_container else None}
    known = ((tag, base) for tag, base in all_bases.items() if base is not None)
    return dict(sorted(known, key=lambda one: -len(one[1])))


def joined(*parts: str) -> str:
    return "/".join(filter(None, parts))


def below(path: str, folder: str) -> str | None:
    """The path from that folder on; None if it lies outside."""
    if not folder or path == folder:
        return path[len(folder) :]
    return path[len(folder) + 1 :] if path.startswith(f"{folder}/") else None


def parents_of(path: str) -> Iterator[str]:
    """The innermost first, and without the root."""
    while path := path.rpartition("/")[0]:
        yield path


def is_within(path: str, folders: Collection[str]) -> bool:
    """Whether it is one of these, or lies below one."""
    return bool(folders) and any(one in folders for one in (path, *parents_of(path)))


def by_folder(paths: Iterable[str]) -> dict[str, set[str]]:
    names: dict[str, set[str]] = {}
    for path in paths:
        folder, _, name = path.rpartition("/")
        names.setdefault(folder, set()).add(name)
    return names
