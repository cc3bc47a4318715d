"""The commands in a project's README, for a project that declares them nowhere else."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable
from typing import Final

from idunno.planner.projects.folder import Folder, joined, parents

_NAMES: Final = ("README.md", "readme.md", "Readme.md", "README.rst", "README.txt", "README")
_PIP_INSTALL: Final = re.compile(r"(?m)(?:^[ \t$!]*|`)(?:python3? -m |uv )?pip3? install +([^`#&;\n]+)")
_PACKAGE: Final = re.compile(r"[A-Za-z][\w-]*(\[[\w,-]+\])?([<>=~!]=?[\d.*]+,?)*")


def readme_packages(folder: Folder, places: Iterable[str]) -> list[str]:
    """Those that its `pip install` lines name. A line with a file or another index is skipped."""
    packages = []
    for line in _PIP_INSTALL.findall(_nearest(folder, places).replace("\\\n", " ")):
        words = [word.strip("\"'") for word in line.split() if word not in ("-U", "--upgrade", "-q", "pip")]
        is_prose = not {"and", "or", "to", "the", "if", "for"}.isdisjoint(words)
        if all(map(_PACKAGE.fullmatch, words)) and not is_prose:
            packages += words
    return list(dict.fromkeys(packages))


def is_run_by_readme(folder: Folder, script: str) -> bool:
    command = rf"\b(python3?|streamlit run) +(\S*/)?{re.escape(posixpath.basename(script))}"
    return bool(re.search(command, _nearest(folder, parents(script))))


def _nearest(folder: Folder, places: Iterable[str]) -> str:
    names = (joined(place, name) for place in places for name in _NAMES)
    return next((folder.text(name) for name in names if name in folder.files), "")
