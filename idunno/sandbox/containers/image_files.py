"""Reads the files of a container from outside."""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.sandbox.kept.layers import Layer
from idunno.sandbox.volumes.owners import Owner

LINKS_MAX: Final = 40
TABLE_BYTES_MAX: Final = 1024 * 1024


class ImageFiles:
    """The files of a container, below `root`. Methods raise OSError."""

    def __init__(self, root: Path) -> None:
        self._root = root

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

    def layer(self, working: str, home: str, user: str, volumes: Sequence[str], root_id: int) -> Layer:
        """The arguments are those of the container. `home`: its $HOME, or ""."""
        owner, listed_home = self.account(user)

        def in_layer(path: str) -> str:
            return str(self.resolved(path)).lstrip("/")

        ids = root_id + owner.user, root_id + owner.group
        home = in_layer(home or listed_home or working)
        return Layer(in_layer(working), home, in_container=True, volumes=list(map(in_layer, volumes)), user=ids)

    def _row(self, table: str, name_or_id: str, columns: int) -> list[str]:
        if not (path := self.find(table)).is_file():
            return []
        with path.open(errors="replace") as file:
            rows = [line.split(":") for line in file.read(TABLE_BYTES_MAX).splitlines()]
        return next((row for row in rows if len(row) >= columns and name_or_id in (row[0], row[2])), [])

    def _below(self, path: PurePosixPath) -> Path:
        return self._root / path.relative_to("/")
