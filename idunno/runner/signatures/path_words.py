"""Finds the words of an app's paths, by which its routes are named (models/hosted/routes.py).

They come from its sources, since a path in its router may be made from a secret.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

WORDS_MAX: Final = 256
"""Each node keeps each signature."""
FILES_MAX: Final = 500
FILE_CHARACTERS_MAX: Final = 256 * 1024
_WORD: Final = re.compile(r"[A-Za-z_.][\w.-]{0,31}", re.ASCII)
_PATH: Final = re.compile(r"""(?:["']/|path\(\s*r?["']\^?)([^"'\s?$]{1,200})""")
"""A string that begins with a slash, or the first argument of Django's `path`."""


def path_words(folder: Path) -> tuple[str, ...]:
    words = (word for path in _paths_in(folder) for word in path.split("/"))
    return tuple(dict.fromkeys(filter(_WORD.fullmatch, words)))[:WORDS_MAX]


def _paths_in(folder: Path) -> Iterator[str]:
    sources = sorted(folder.rglob("*.py"), key=lambda path: (len(path.parts), path))
    for source in filter(Path.is_file, sources[:FILES_MAX]):
        with source.open(encoding="latin-1") as file:
            yield from _PATH.findall(file.read(FILE_CHARACTERS_MAX))
