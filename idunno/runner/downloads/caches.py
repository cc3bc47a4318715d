"""Moves the caches that a project puts into places such as /tmp/hf, where it cannot write."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from idunno.models.hosted.downloads import CACHE_VARIABLES


def keep_caches_in(home: Path, folder: Path, fixed: Mapping[str, str] | None = None) -> None:
    """It also applies to the variables that the code sets later. `folder`: the model's. `fixed`:
    variables that the code cannot change."""
    unchanging = fixed or {}
    base: Any = type(os.environ)

    class Environment(base):  # type: ignore[misc]
        def __setitem__(self, name: str, value: str) -> None:
            if name in CACHE_VARIABLES and isinstance(value, str):
                value = _writable(value, home, folder)
            super().__setitem__(name, unchanging.get(name, value))

    os.environ.__class__ = Environment
    for name in {*CACHE_VARIABLES, *unchanging} & os.environ.keys():
        os.environ[name] = os.environ[name]


def _writable(value: str, home: Path, folder: Path) -> str:
    path = Path(value)
    if not path.is_absolute() or path.is_relative_to(home) or path.is_relative_to(folder):
        return value
    return str(home / ".cache" / "-".join(["moved", *path.parts[1:]]))
