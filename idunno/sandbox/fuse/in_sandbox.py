"""Puts a sandboxed process's folder and volume on a mount that only it sees, at their usual paths.

A rename works only within one mount. So this one covers the node's whole directory, whose other
folders are bound back into it.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from idunno.sandbox import namespaces
from idunno.sandbox.fuse.handover import Handover, Offer
from idunno.sandbox.fuse.mounting import mount
from idunno.sandbox.volumes.layout import FIXED_PATHS, GIVEN, PARTIAL_STORES, SANDBOXES, VOLUMES

_MARKS: Final = (FIXED_PATHS, PARTIAL_STORES)
"""The process looks for these beside its volume's files. The mount shows them as empty folders."""

_handover: Handover | None = None


def enter(sender: int, directory: str, own: str, files: str) -> None:
    """Call it within `namespaces.own_mounts`, and before `confine`, whose rules belong to inodes.
    `sender`: as in VolumeMount. `directory`: the node's. Raises OSError."""
    global _handover
    layer, volume = Path(SANDBOXES, *Path(own).parts[-2:]), Path(VOLUMES, *Path(files).parts[-2:])
    marks = [str(volume.with_name(mark)) for mark in _MARKS if Path(files).with_name(mark).exists()]
    bound = [*_other_folders(directory), str(layer.with_name(GIVEN))]
    sources = [os.open(f"{directory}/{name}", os.O_PATH) for name in bound]
    offer = Offer({str(layer): own, str(volume): files}, [*bound, *marks], str(volume), str(layer), has_xattrs=False)
    _handover = Handover(sender)
    # With `for_others`, a node without root could not measure the process's open files.
    _handover.on_mounted(mount(directory, for_others=False), offer)
    for name, source in zip(bound, sources, strict=True):
        namespaces.bind_tree(f"/proc/self/fd/{source}", f"{directory}/{name}")
        os.close(source)
    if len({os.stat(path).st_dev for path in (directory, own, files)}) > 1:
        raise OSError(f"the path {files} does not lead through the node's directory")


def on_lent() -> None:
    """Does nothing in a process without a mount. Raises OSError."""
    global _handover
    handover, _handover = _handover, None
    if handover is not None:
        handover.on_lent()


def _other_folders(directory: str) -> list[str]:
    with os.scandir(directory) as entries:
        return [one.name for one in entries if one.name not in (SANDBOXES, VOLUMES) and one.is_dir()]
