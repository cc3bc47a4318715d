"""Reads the files of a container from outside."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.sandbox.kept.layers import is_opaque
from idunno.sandbox.kept.moving import opened_path
from idunno.sandbox.volumes.owners import Owner

LINKS_MAX: Final = 40
TABLE_BYTES_MAX: Final = 1024 * 1024


class ImageFiles:
    """The files of a container, below its mounted root or in its `layers`, the topmost first. Of
    a folder that several layers have, `find` gives the topmost part. Methods raise OSError."""

    def __init__(self, *layers: Path) -> None:
        self._layers = layers

    def resolved(self, path: str | PurePosixPath) -> PurePosixPath:
        """Without links, which the kernel would resolve from our root. It need not exist."""
        done, pending, links = PurePosixPath("/"), list(reversed(str(path).split("/"))), 0
        while pending:
            name = pending.pop()
            done = done.parent if name == ".." else done / name
            if name not in ("", ".", "..") and self._below(done).is_symlink():
                if (links := links + 1) > LINKS_MAX:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))
                target = os.readlink(self._below(done))
                done = PurePosixPath("/") if target.startswith("/") else done.parent
                pending.extend(reversed(target.split("/")))
        return done

    def find(self, path: str | PurePosixPath) -> Path:
        return self._below(self.resolved(path))

    def account(self, user_and_group: str) -> tuple[Owner, str]:
        """The ids and the home of an image's USER."""
        user, _, group = user_and_group.partition(":")
        unlisted = ["", "", user or "0", "0", "", ""]
        _, _, user_id, group_id, _, home, *_ = self._row("/etc/passwd", user or "0", 6) or unlisted
        if group:
            group_id = (self._row("/etc/group", group, 3) or ["", "", group])[2]
        if not (user_id.isdecimal() and group_id.isdecimal()):
            raise OSError(f"its USER {user_and_group[:80]} is not in its /etc/passwd or /etc/group")
        return Owner(int(user_id), int(group_id)), home

    def _row(self, table: str, name_or_id: str, columns: int) -> list[str]:
        if not (path := self.find(table)).is_file():
            return []
        with path.open(errors="replace") as file:
            rows = [line.split(":") for line in file.read(TABLE_BYTES_MAX).splitlines()]
        return next((row for row in rows if len(row) >= columns and name_or_id in (row[0], row[2])), [])

    def _below(self, path: PurePosixPath) -> Path:
        """The folders above `path` must be no links."""
        entries, folders = self._layers, self._layers
        for name in path.parts[1:]:
            entries = tuple(folder / name for folder in folders if os.path.lexists(folder / name))
            folders = tuple(_merged(entries))
        return entries[0] if entries else self._layers[0] / path.relative_to("/")


def _merged(entries: Iterable[Path]) -> Iterator[Path]:
    """Of the entries that layers have at one path, the folders whose files show."""
    for entry in entries:
        if entry.is_symlink() or not entry.is_dir():
            return
        yield entry
        with opened_path(entry) as folder:
            if is_opaque(folder):
                return
