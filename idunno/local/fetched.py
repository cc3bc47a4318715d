"""The fetched files of a model that runs on this machine. It has its own copy, and its own home."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from idunno.models.fetched.record import FETCHED_FOLDER, PROJECT
from idunno.models.fetched.unpacking import make_links, unpack
from idunno.models.hosted.downloads import CACHE_VARIABLES, offline_variables

HOME: Final = f"{FETCHED_FOLDER}home"


def has_fetched(folder: Path) -> bool:
    return (folder / FETCHED_FOLDER).is_dir()


def unpack_fetched(folder: Path) -> None:
    """Replace the archives in a model's folder by their files. Raises InvalidArgument, OSError."""

    def place(name: str) -> Path:
        first, _, rest = name.partition("/")
        return folder / rest if first == PROJECT else folder / HOME / name

    (folder / HOME).mkdir(exist_ok=True)
    links: dict[str, str] = {}
    for archive in sorted((folder / FETCHED_FOLDER).glob("*.tar")):
        links |= unpack(archive, place)
        archive.unlink()
    make_links(links, place)


def enter_home(folder: Path) -> None:
    """Call it in the model's own process, before its variables are set. The user's caches may have
    other weights."""
    for name in (*CACHE_VARIABLES, "NLTK_DATA"):
        os.environ.pop(name, None)
    os.environ.update(offline_variables(), HOME=str(folder / HOME), TMPDIR=str(folder / HOME))
