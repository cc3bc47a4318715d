"""Moves a volume's kept files into a layer, before the app's code runs. Functions raise OSError.

A sandboxed process does that itself, and a container's supervisor does it for the container.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

from idunno.sandbox.kept import deleted
from idunno.sandbox.kept.moving import move_over, move_under, opened, opened_path, remove, status_of
from idunno.sandbox.kept.names import HOME, KEPT, RESERVED, ROOT, WORKING, Bases, below, joined
from idunno.sandbox.volumes.places import recorded_places


def gather(top: Path, bases: Bases) -> None:
    """Give the kept files the names that these bases have for them, so that a declared path finds
    them. A set of 0.8.0 does not say which folder was the working directory."""
    working, home, places = bases.working or "", bases.home or "", recorded_places(top)
    moves = [(joined(HOME, rest), "")] if (rest := below(working, home)) else []
    if bases.in_container:
        moves += [(joined(ROOT, base), name) for base, name in ((working, ""), (home, HOME)) if base]
    with opened_path(top) as files:
        for old, new in moves:
            taken = [rest for one in (*places, *RESERVED) if (rest := below(one, new))]
            move_under(files, old, files, new, but=[*places, *(joined(old, one) for one in taken)])


def remove_deleted(top: Path, bases: Bases, root: Path) -> None:
    """`root`: where the process sees its version's files."""
    with opened_path(top) as files, opened_path(root) as version:
        for name in sorted(deleted.read(top), reverse=True):  # a folder after its entries
            if (path := bases.path_of(name)) and status_of(files, name) is None:
                remove(version, path)


def lend(top: Path, bases: Bases, declared: Collection[str], root: Path, image: Path | None = None) -> None:
    """`declared`: the paths in the layer that lead to the volume's own folder. `root`: the layer's.
    `image`: the root of a container's original files."""
    sources = [ROOT, HOME, "", *(joined(KEPT, tag) for tag in (ROOT, HOME, WORKING))]
    places = recorded_places(top)
    with opened_path(top) as files, opened_path(root) as layer, opened_path(image or root) as original:
        for name in sources:
            if (base := bases.path_of(name)) is None or status_of(files, name) is None:
                continue
            hidden = [joined(name, rest) for path in declared if (rest := below(path, base))]
            with opened(layer, base, creates=True, like=original) as target:
                move_over(files, name, target, "", but=[*places, *hidden, *(() if name else RESERVED)])
