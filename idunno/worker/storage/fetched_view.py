"""Gives a process its own writable view of fetched files. These functions block on the disk.

Rule 1: The view has its own folders, and copies of the smallest files. The others are symbolic
        links into a folder that the process can only read.
Rule 2: NLTK refuses linked data, and ONNX linked external data. So those are always copied.
Rule 3: A file of the project wins over a fetched one."""

from __future__ import annotations

import errno
import json
import os
import re
import shutil
import stat
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from idunno.ipc.control import WORKING_FOLDER
from idunno.models.fetched.unpacking import make_links, prepare_path
from idunno.sandbox.host import folders
from idunno.sandbox.host.limits import DISK_RESERVE
from idunno.sandbox.volumes.layout import TEMPORARY
from idunno.worker.storage.external_data import external_data

# What the folder of an unpacked archive has.
FILES: Final = "files"
LINKS: Final = "links.json"
SMALL_BYTES: Final = 1024**2
COPIED_BYTES_MAX: Final = 64 * 1024**2
"""Small files are copied up to this total."""
_ALWAYS_COPIED: Final = re.compile(r"(^|/)(nltk_data|corpora|taggers|chunkers|tokenizers)/|\.(py|db|sqlite3?)$")


def add_view(unpacked: Sequence[str], home: Path, read_only: Path) -> None:
    """Add the files of these archives to `home`, which no process can write yet, and which has no
    link to a folder. Raises InvalidArgument, OSError."""
    files: dict[str, Path] = {}
    links: dict[str, str] = {}
    for archive in map(Path, unpacked):
        links |= json.loads((archive / LINKS).read_bytes())
        for path, found in folders.entries(str(archive / FILES)):
            name = os.path.relpath(path, archive / FILES)
            if stat.S_ISREG(found.st_mode):
                files[name] = Path(path)
            elif prepare_path(home / name):
                (home / name).mkdir()
    copied = _to_copy(files, links, room=shutil.disk_usage(home).free - DISK_RESERVE)
    for name, source in files.items():
        if not prepare_path(home / name):
            continue
        if name in copied:
            shutil.copyfile(source, home / name)
        else:
            folders.link(str(source), str(read_only / name))
            (home / name).symlink_to(read_only / name)
    make_links(links, home.joinpath)


def link_into_temporary(home: Path) -> None:
    """A fetch has its home as TMPDIR, so a library may look for its download there."""
    names = {path.name for path in home.iterdir()} - {TEMPORARY, WORKING_FOLDER}
    (home / TEMPORARY).mkdir(exist_ok=True)
    for name in names:
        if not os.path.lexists(home / TEMPORARY / name):
            (home / TEMPORARY / name).symlink_to(f"../{name}")


def move_into(home: Path, own: Path) -> None:
    """Hand the view to its process. A rename follows no link that the process may have made."""
    for path in list(home.iterdir()):
        if os.path.lexists(own / path.name):  # a .pth file of its packages has made it
            (own / path.name).rename(home.with_name(os.urandom(8).hex()))
        path.rename(own / path.name)


def _to_copy(files: Mapping[str, Path], links: Mapping[str, str], room: int) -> set[str]:
    sizes = {name: path.stat().st_size for name, path in files.items()}
    copied, total = set(_with_external_data(files, links)), 0
    for name in sorted(sizes, key=lambda name: (sizes[name], name)):
        total += sizes[name]
        if (sizes[name] <= SMALL_BYTES and total <= COPIED_BYTES_MAX) or _ALWAYS_COPIED.search(name):
            copied.add(name)
    if sum(sizes[name] for name in copied) > max(COPIED_BYTES_MAX, room):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    return copied


def _with_external_data(files: Mapping[str, Path], links: Mapping[str, str]) -> Iterator[str]:
    """The ONNX files that have such data, and that data. In a hub's cache, links have the names."""

    def resolved(name: str) -> str:
        name = links.get(name, name)
        return links.get(name, name)  # a repository's blob may lead to a shared one

    for name in (*files, *links):
        if not name.endswith(".onnx") or (graph := files.get(resolved(name))) is None:
            continue
        for path in external_data(graph):
            data = resolved(os.path.normpath(os.path.join(name, "..", os.path.relpath(path, graph.parent))))
            if data in files:
                yield from (resolved(name), data)
