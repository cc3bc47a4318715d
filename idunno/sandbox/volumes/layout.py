"""The names in the folders of volumes and discarded files, and what a process gets of them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

DISK_RESERVE: Final = 1024**3
"""The free bytes that no process may take, because the node's log needs them."""

VOLUMES: Final = "volumes"
"""In a node's directory. It has a folder MODEL.ID.EPOCH for each volume, with the names below."""
FILES: Final = "files"
"""Only this is in the app's reach."""
MIRROR: Final = "mirror"
LOCK: Final = "lock"
TRASH: Final = "trash"
"""What a secondary's receiver has yet to remove, and its unfinished transaction."""
LOAN: Final = "loan"
"""Exists while a process has the kept files (sandbox/kept/loans.py)."""
CLUSTER: Final = "cluster"
"""Has the id of the cluster whose log last named the folder."""
SUBORDINATE: Final = "subordinate"
"""Exists if files may belong to a container's ids."""
RELEASED: Final = "released"
"""Exists from the last copy of a move until a process starts again."""
FIXED_PATHS: Final = "fixed-paths"
"""Exists if the app's resolved paths have no epoch (real_paths.py). A folder that 0.6.0 has made
lacks it: its app may compare them with those that it has stored."""
PARTIAL_STORES: Final = "partial-stores"
"""Exists from the takeover of a set of 0.8.0 until the end of the next process. Such a set lacks
the shipped parts of its stores, so those must not be hidden (sandbox/kept/lending.py)."""
WHOLE: Final = "/.idunno-volume"
"""In a container: where the links to its volume lead."""
SANDBOXES: Final = "sandboxes"
"""In a node's directory. It has a folder for each sandboxed process."""
CONTAINERS: Final = "containers"
"""In a node's directory. It has Podman's files, and a folder for each container."""
DISCARDED: Final = "discarded"
"""In a node's directory. It has a folder for each set, with FILES, SUBORDINATE and RECORD."""
RECORD: Final = "record"
"""A process's folder that has one is never removed, but becomes a set."""
OWN: Final = "own"
"""In the folder of a sandboxed process: what becomes the FILES of its set."""
GIVEN: Final = "given"
"""Beside it: what the process may only read."""
TEMPORARY: Final = "tmp"
"""In OWN: its TMPDIR."""
LAYERS: Final = "layers"
"""In the folder of a container: Podman's layers, of which one becomes the FILES of its set."""
UNFINISHED: Final = ".idunno-unfinished"
"""The start of the name of a file or folder that is not complete."""
DIGESTS: Final = f"{UNFINISHED}-digests"
"""In a secondary's FILES: the list of those that may be unchanged (sandbox/kept/unchanged.py)."""
DROPPED: Final = "dropped"
"""In a promoted secondary's folder: the list of those that are, until they are removed."""


class VolumeMount(NamedTuple):
    """The volume of one process."""

    files: str
    paths: Sequence[str]
    lock: int  # a descriptor, which it keeps open
    process: str = ""  # the name that its loan has for the process
    keeps: bool = False  # the process gets the kept files
    home: str = ""  # as in VolumeRecord
    sender: int | None = None  # the socket for MOUNTED (fuse/handover.py); None: plain folders
    earlier: Sequence[str] = ()  # the directories of other holders, if this node can mount (earlier_homes.py)

    @property
    def descriptors(self) -> list[int]:
        """Those that its process inherits."""
        return [self.lock] if self.sender is None else [self.lock, self.sender]

    @property
    def folder_name(self) -> str:
        return self.files.split("/")[-2]

    @property
    def model(self) -> str:
        return self.folder_name.rsplit(".", 2)[0]
