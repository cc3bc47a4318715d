"""Unpacks a .bento. The filters of `tarfile` need Python 3.11.4, and Debian 12 has 3.11.2."""

from __future__ import annotations

import shutil
import tarfile
from pathlib import Path

from idunno.plugins.runtimes.interface import ModelFailed


def unpack(bento: Path, folder: Path) -> None:
    """Raises ModelFailed for a device, and for a path or link that leaves the folder."""
    with tarfile.open(bento) as archive:
        for member in archive:
            _write(archive, member, folder.resolve())


def _write(archive: tarfile.TarFile, member: tarfile.TarInfo, folder: Path) -> None:
    path = (folder / member.name.lstrip("/")).resolve()
    target = (path.parent / member.linkname).resolve() if member.issym() else path
    if member.isdev() or not (path.is_relative_to(folder) and target.is_relative_to(folder)):
        raise ModelFailed(f"{member.name[:100]!r} is not a file inside the bento: run `bentoml export` again")
    path.parent.mkdir(parents=True, exist_ok=True)
    if member.issym():
        path.symlink_to(member.linkname)
    elif (content := archive.extractfile(member)) is None:
        path.mkdir(exist_ok=True)
    else:
        with path.open("wb") as file:
            shutil.copyfileobj(content, file)
        path.chmod(member.mode & 0o755 | 0o600)
