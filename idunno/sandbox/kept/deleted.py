"""A volume's list of the shipped files and folders that its app has deleted."""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from idunno.formats.volume_copies import DELETED_FILE
from idunno.sandbox.volumes import trees

BYTES_MAX: Final = 64 * 1024**2


def read(top: Path) -> set[str]:
    """Their names. The app can reach the list, and a damaged one names nothing. Raises OSError."""
    try:
        return set(filter(trees.is_name, json.loads(trees.read_record(top / DELETED_FILE, BYTES_MAX))))
    except (ValueError, TypeError, RecursionError):
        return set()


def encoded(names: Iterable[str]) -> str:
    return json.dumps(sorted(names))


def write(top: Path, names: Iterable[str]) -> None:
    """Raises OSError."""
    if (listed := set(names)) != read(top):
        trees.write_atomically(top / DELETED_FILE, encoded(listed))
