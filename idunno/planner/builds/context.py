"""The files that a build sees. The engine gets a copy, so no Dockerfile reaches the others."""

from __future__ import annotations

import os
import shutil
import stat
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from blake3 import blake3

from idunno.base.tasks import stop_if_cancelled
from idunno.models.kinds.digests import file_digest

LINKED_BYTES_MIN: Final = 10_000_000


@dataclass(slots=True)
class BuildContext:
    """Names are relative to `root`. The methods raise OSError."""

    root: Path
    entries: dict[str, os.stat_result] = field(default_factory=dict)  # a folder precedes its content
    left_out: dict[str, str] = field(default_factory=dict)  # the reasons; a folder's name ends with "/"
    emptied: list[str] = field(default_factory=list)  # env files that the Dockerfile names

    def sizes(self) -> dict[str, int]:
        """Of its files and links."""
        return {name: status.st_size for name, status in self.entries.items() if not stat.S_ISDIR(status.st_mode)}

    def files(self) -> list[str]:
        return [name for name, status in self.entries.items() if stat.S_ISREG(status.st_mode)]

    def withhold(self, name: str, why: str) -> None:
        del self.entries[name]
        self.left_out[name] = why

    def outward_links(self) -> list[str]:
        """The links that lead to a file on this machine, but not in the image."""
        links = [name for name, status in self.entries.items() if stat.S_ISLNK(status.st_mode)]
        return [name for name in links if os.path.exists(self.root / name) and self._leads_out(self.root / name)]

    def _leads_out(self, link: Path) -> bool:
        return link.readlink().is_absolute() or not link.resolve().is_relative_to(self.root.resolve())

    def digest(self) -> str:
        """Of what Git keeps too, so that a fresh checkout has the same."""
        hasher = blake3()
        for name, status in self.entries.items():
            if stat.S_ISLNK(status.st_mode):
                hasher.update(ascii((name, os.readlink(self.root / name))).encode())
            elif stat.S_ISREG(status.st_mode):
                hasher.update(ascii((name, status.st_mode & stat.S_IXUSR, file_digest(self.root / name))).encode())
        return hasher.hexdigest()

    def has_changed(self) -> bool:
        """Whether a file was edited or removed since the scan."""
        try:
            return any(_version(self.entries[name]) != _version((self.root / name).lstat()) for name in self.files())
        except FileNotFoundError:
            return True

    def copy_to(self, target: Path) -> None:
        """Keeps modes, times and links."""
        target.mkdir()
        folders = [""]
        for name, status in self.entries.items():
            stop_if_cancelled()
            if stat.S_ISDIR(status.st_mode):
                (target / name).mkdir()
                folders.append(name)
            elif stat.S_ISLNK(status.st_mode):
                shutil.copy2(self.root / name, target / name, follow_symlinks=False)
            else:
                _link_or_copy(self.root / name, target / name)
        for name in self.emptied:
            (target / name).touch()
        for name in reversed(folders):
            shutil.copystat(self.root / name, target / name)


def _version(status: os.stat_result) -> tuple[int, int, int]:
    return status.st_size, status.st_mtime_ns, status.st_mode


def _link_or_copy(source: Path, target: Path) -> None:
    """Weights are linked where that is possible. All else is copied, since its owner may edit it
    during a long build."""
    if source.stat().st_size >= LINKED_BYTES_MIN and os.access(source.parent, os.W_OK):
        with suppress(OSError):  # it is on another file system
            os.link(source, target)
            return
    shutil.copy2(source, target)
