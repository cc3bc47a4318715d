"""The digest by which a deploy notices that a file has changed."""

from __future__ import annotations

from pathlib import Path

from blake3 import blake3

from idunno.base.tasks import stop_if_cancelled


def file_digest(path: Path) -> str:
    hasher = blake3()
    with path.open("rb") as file:
        while piece := file.read(1024 * 1024):
            stop_if_cancelled()
            hasher.update(piece)
    return hasher.hexdigest()
