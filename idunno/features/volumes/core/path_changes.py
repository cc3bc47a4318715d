"""Whether a move changes the absolute paths of an app in the sandbox."""

from __future__ import annotations

from collections.abc import Container

from idunno.features.volumes.api import PathBase


def path_warning(
    model: str, old: PathBase | None, targets: dict[str, PathBase | None], linked: Container[str] = ()
) -> str:
    """`targets`: the nodes that may get the volume, by their names. None: a node has not told.
    `linked`: as `VolumeRecord.directories`."""
    alike = sorted(name for name, new in targets.items() if old and new and new.directory == old.directory)
    if not targets:
        return ""
    if alike and old is not None and old.has_epoch:
        when = "may break once even on a node with the same directory, since release 0.6.0 made its volume"
    elif len(alike) == len(targets):
        return ""
    elif old is not None and old.directory in linked and not old.has_epoch:
        when = "differ from its new ones, and open only if the new node can mount FUSE"
    elif alike:
        when = f"break, unless it moves to a node with the same directory, such as {alike[0]}"
    elif old is None or None in targets.values():
        when = "break, unless the old and the new node have the same directory, and a release after 0.6.0"
    else:
        when = "break, since the new node has another directory"
    return (
        f"{model} runs in the sandbox, and any absolute paths that it has stored {when}; its files stay. "
        "For paths that are the same on every node, deploy it with `--container`, or store relative ones"
    )
