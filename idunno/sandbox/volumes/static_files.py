"""Lets Starlette serve a volume's path, such as `static/uploads`, from the folder above it.

It refuses each link that leads out of that folder. Other links stay refused.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any


def serve_links(links: dict[Path, Path], staticfiles: Any) -> None:
    """`links`: with their targets."""
    original = staticfiles.StaticFiles.lookup_path

    def lookup_path(self: Any, path: str) -> Any:
        found = original(self, path)
        if found == ("", None):  # in old versions it is a coroutine
            for folder in self.all_directories:
                if (file := _in_volume(links, Path(folder).resolve(), path)) is not None:
                    return str(file), file.stat()
        return found

    staticfiles.StaticFiles.lookup_path = lookup_path


def _in_volume(links: dict[Path, Path], folder: Path, path: str) -> Path | None:
    asked = Path(os.path.normpath(folder / path))
    file = Path(os.path.realpath(asked))
    for link, target in links.items():
        if link.is_relative_to(folder) and asked.is_relative_to(link) and file.is_relative_to(target.resolve()):
            return file if file.exists() else None
    return None
