"""Chooses the files that get layers before the code's, so that a change of code sends little."""

from __future__ import annotations

import posixpath
from collections import Counter
from collections.abc import Collection, Mapping
from typing import Final

from idunno.planner.dockerfiles.syntax import can_copy
from idunno.planner.projects.folder import parents

CODE_BYTES_MAX: Final = 600_000
OWN_LAYER_BYTES: Final = 10_000_000
"""Smaller files share a layer with their neighbours."""
HEADER_BYTES: Final = 1024
"""What a file takes in a layer besides its content."""
LAYERS_MAX: Final = 40
"""An image can have about 125."""
NAMES_MAX: Final = 200


def data_layers(sizes: Mapping[str, int], withheld: Collection[str] = ()) -> list[list[str]]:
    """The names in each layer, the largest first. That of a folder ends with "/"."""
    mixed = {one for name in sizes if name.endswith(".py") or name in withheld for one in parents(name)} | {""}
    parts = Counter[str]()
    for name, size in sizes.items():
        if name not in withheld:
            parts[_outermost(name, mixed)] += size + HEADER_BYTES

    rest, layers = parts.total(), dict[tuple[str, bool], list[str]]()
    movable = [name for name in parts if can_copy(name) and not name.endswith(".py")]
    for name in sorted(movable, key=lambda one: (-parts[one], one))[:NAMES_MAX]:
        if rest <= CODE_BYTES_MAX or len(layers) == LAYERS_MAX:
            break
        is_alone = name.endswith("/") or parts[name] >= OWN_LAYER_BYTES
        layers.setdefault((name if is_alone else posixpath.dirname(name), is_alone), []).append(name)
        rest -= parts[name]
    return list(layers.values())


def other_names(files: Collection[str], apart: Collection[str]) -> list[str]:
    """The fewest files and folders that have all of `files` besides those in `apart`."""
    opened = {one for name in apart for one in parents(name)}
    return sorted({_outermost(name, opened) for name in files}.difference(apart))


def _outermost(name: str, opened: Collection[str]) -> str:
    """The highest folder above a file that is not opened, or else the file."""
    return next((f"{one}/" for one in reversed(parents(name)) if one not in opened), name)
