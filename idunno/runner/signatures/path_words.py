"""Finds the words of an app's paths, by which its routes are named (models/hosted/routes.py).

They come from its sources, since a path in its router may be made from a secret.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from idunno.models.hosted.routes import SOURCE_CHARACTERS_MAX, SOURCES_MAX, words_of
from idunno.models.kinds.run_files import RunFiles

_PATH: Final = re.compile(r"""(?:["']/|path\(\s*r?["']\^?)([^"'\s?$]{1,200})""")
"""A string that begins with a slash, or the first argument of Django's `path`."""


def path_words(folder: Path) -> tuple[str, ...]:
    container = RunFiles.in_folder(folder).launch.container  # its sources were only on the deployer's machine
    return words_of(_paths_in(folder) if container is None else container.path_words)


def _paths_in(folder: Path) -> Iterator[str]:
    sources = sorted(folder.rglob("*.py"), key=lambda path: (len(path.parts), path))
    for source in filter(Path.is_file, sources[:SOURCES_MAX]):
        with source.open(encoding="latin-1") as file:
            yield from _PATH.findall(file.read(SOURCE_CHARACTERS_MAX))
