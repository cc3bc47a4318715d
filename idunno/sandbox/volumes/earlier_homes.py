"""Lets a sandboxed app open the absolute paths that it has stored on other nodes.

Its folder on each becomes a link to the present one, in a mount namespace of its own. The link is
made on a tmpfs over the deepest folder that exists, whose other entries are bound back. It grants
nothing, since Landlock judges where a path leads.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from idunno.sandbox import namespaces
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import SANDBOXES

ENTRIES_MAX: Final = 1_000
"""Each takes a mount."""
_TMPFS: Final = "size=16m,mode=755"


def link(directories: Iterable[str], home: str) -> None:
    """Call it within `namespaces.own_mounts`. `directories`: those of the other nodes. `home`: the
    process's folder. Raises OSError."""
    for directory in directories:
        earlier = Path(os.path.realpath(Path(directory, SANDBOXES)), os.path.basename(home))
        if os.path.realpath(earlier) == os.path.realpath(home):
            continue
        top = next(filter(os.path.isdir, earlier.parents))
        inner = earlier.relative_to(top)
        try:
            names = _other_names(top, inner.parts[0])
        except OSError as error:  # the app may have stored no such path
            os.write(2, f"warning: absolute paths from an earlier node do not work here: {error}\n".encode())
            continue
        _cover(top, names)
        earlier.parent.mkdir(parents=True, exist_ok=True)
        earlier.symlink_to(home)


def _other_names(folder: Path, replaced: str) -> list[str]:
    if not os.access(folder, os.X_OK):  # nothing in it is in reach
        return []
    if len(names := [name for name in os.listdir(folder) if name != replaced]) > ENTRIES_MAX:
        raise OSError(f"{folder} has more than {ENTRIES_MAX:,} entries")
    return names


def _cover(folder: Path, names: Iterable[str]) -> None:
    """Put a tmpfs in its place, with only these of its entries."""
    with ExitStack() as held:
        old = held.enter_context(trees.closing(os.open(folder, os.O_PATH)))
        namespaces.mount_tmpfs(str(folder), _TMPFS)
        # A path enters a mount over the root only by this step.
        new = folder if folder.name else Path("/..")
        for name in names:
            _show(Path(f"/proc/self/fd/{old}", name), new / name)
    if not folder.name:
        os.chroot(new)


def _show(source: Path, target: Path) -> None:
    try:
        if os.path.islink(source):
            target.symlink_to(source.readlink())
            return
        if os.path.isdir(source):
            target.mkdir()
        else:
            target.touch()
        namespaces.bind_tree(str(source), str(target))
    except OSError:
        if os.path.lexists(source):  # else it has just been removed, or is a mount that is out of reach
            raise
