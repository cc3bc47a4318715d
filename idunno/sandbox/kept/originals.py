"""The files of a process's version, as they were shipped. No app can change them."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path

from idunno.sandbox.kept.layers import WHITEOUT, Layer, is_opaque
from idunno.sandbox.kept.moving import FOLDER, NOT_THERE, SPECIAL, entries_of, opened_path, status_of
from idunno.sandbox.kept.names import joined
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import GIVEN, SANDBOXES


class Originals:
    """Those of the process in `folder`, by their paths in its layer. There are none once the node
    has removed them. Methods raise OSError."""

    def __init__(self, folder: Path, layer: Layer) -> None:
        self._folder, self._listed = folder, dict[str, dict[str, list[str]]]()
        if layer.in_container:
            self._tops = {"": list(layer.lower)}
        else:  # the first that a sandbox is given is its version's folder
            self._tops = {"": [], (layer.working or "/").partition("/")[0] or "/": [f"{folder}/{GIVEN}/0"]}

    def at(self, path: str) -> str:
        """Where the original is on the disk; "": there is none."""
        folder, _, name = path.rpartition("/")
        return next(iter(self.entries(folder).get(name, ())), "")

    def walk(self, path: str) -> Iterator[str]:
        """The paths at this one and below it, each folder before its entries."""
        if self.at(path) and path.count("/") <= trees.DEPTH_MAX:
            yield path
            for name in self.entries(path):
                yield from self.walk(joined(path, name))

    def entries(self, path: str) -> Mapping[str, list[str]]:
        """For each name in a folder, where it is on the disk. Several layers may have a folder."""
        if path not in self._listed:
            parent, _, name = path.rpartition("/")
            self._listed[path] = _merged(self._tops[path] if path in self._tops else self.entries(parent).get(name, []))
        return self._listed[path]

    def linked_by(self, target: str) -> str | None:
        """A sandbox has links for its large files. Returns where the file for a link with this
        target is; "": it is gone; None: the link is the app's own."""
        path = target.partition(f"/{SANDBOXES}/")[2].partition(f"/{GIVEN}/")[2]
        if not trees.is_name(path):
            return None
        with opened_path(self._folder) as top:
            status = status_of(top, joined(GIVEN, path))
        return f"{self._folder}/{GIVEN}/{path}" if status is not None and stat.S_ISREG(status.st_mode) else ""


def _merged(folders: list[str]) -> dict[str, list[str]]:
    """As an overlay file system does. `folders`: the topmost first."""
    merged, covered = dict[str, list[str]](), set[str]()
    for folder in folders:
        try:
            with trees.closing(os.open(folder, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW)) as its:
                entries, is_last = entries_of(its), is_opaque(its)
        except NOT_THERE:
            break
        for name, its_type in entries.items():
            is_visible = its_type == FOLDER or (its_type != SPECIAL and name not in merged)
            if is_visible and name not in covered and not name.startswith(WHITEOUT):
                merged.setdefault(name, []).append(f"{folder}/{name}")
        covered.update(name.removeprefix(WHITEOUT) for name, its_type in entries.items() if its_type != FOLDER)
        if is_last:
            break
    return merged
