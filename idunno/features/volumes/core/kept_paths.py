"""The paths by which users know kept files, and their names in a volume."""

from __future__ import annotations

from typing import Final

_TOPS: Final = {"~": "_home", "": "_root"}


def name_of(path: str) -> str:
    """`./data/` is `data`, `~/x` is `_home/x`, and `/x` is `_root/x`. `.`, `~` and `/` are ""."""
    first, *rest = path.split("/")
    parts = [part for part in rest if part not in ("", ".")]
    if first in _TOPS:
        return "/".join([_TOPS[first], *parts]) if parts else ""
    return "/".join(parts if first == "." else [first, *parts])


def path_of(name: str) -> str:
    first, _, rest = name.partition("/")
    top = next((spelling for spelling, folder in _TOPS.items() if folder == first), None)
    return name if top is None else f"{top}/{rest}"
