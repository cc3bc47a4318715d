"""The RPCs for volumes. Those of clients are stable: fields may only be added."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.scheduler.api.calls import ByModel, FileVersion
from idunno.wire.calls import Empty, Method, Role

HELD_STATES: Final = ("ready", "moving", "restoring")
"""Those of a volume whose holder is running, and has the files."""
UNREACHABLE_STATES: Final = ("failing-over", "away", "lost")
"""Those of a volume whose holder is down, or lacks the files."""


class VolumeCopyInfo(msgspec.Struct, AsDataclass, frozen=True):
    """The files of a volume at one moment, in the file store."""

    number: int
    time: str
    age_s: float
    size: int  # the bytes of its files
    precedes_rollout: bool = False
    precedes_restore: bool = False  # or an upload
    version: int = 0  # of the model at that moment; 0: not known
    consistency: str = ""  # clean | busy (during a request) | killed (after a kill or crash); "": not known


class VolumeInfo(msgspec.Struct, AsDataclass, frozen=True):
    """The files of a model's name that outlast its processes and versions."""

    model: str
    paths: list[str]  # the declared ones; without them and `keeps`, it is unused, but still has its files
    state: str  # starting | ready | moving | restoring | failing-over | away (a node is down) | lost (restore it)
    node: str  # the worker that holds it; "": none yet
    epoch: int  # it grows with each move, and each restore after a loss
    limit: int  # bytes
    copies: list[VolumeCopyInfo]  # the newest first
    size: int | None = None  # bytes; None: not known
    reason: str = ""  # what is wrong, or where it moves
    copies_size: int = 0  # the bytes of all copies, which share their equal parts
    copies_limit: int = 0  # bytes; three copies stay in any case
    keeps: bool = False  # the app also keeps the data that it writes outside `paths`
    secondary: str | None = None  # the worker that has every acknowledged write too, and takes over from `node`
    why_no_secondary: str = ""  # with the fix, or the progress of a new one


class DiscardedSet(msgspec.Struct, AsDataclass, frozen=True):
    """The files of one ended process, which its node has kept."""

    name: str  # also that of its subfolder
    version: int
    node: str
    ended: str  # ISO 8601, in UTC
    size: int  # bytes
    files: list[str] = []  # a few that it has changed, and that no volume has; only if `is_readable`
    is_readable: bool = True  # False: its version has a GPU or another user's secrets
    taken_over: list[str] = []  # its paths that the volume has
    is_kept: bool = True  # its files can be fetched
    not_kept: str = ""  # why they are lost; "": they are kept, or the volume has them all


class ListVolumes(msgspec.Struct, frozen=True):
    model: str = ""  # "": all of the caller's
    after: str = ""


class VolumeList(msgspec.Struct, frozen=True):
    volumes: list[VolumeInfo]
    more: bool = False


class ByCopy(msgspec.Struct, frozen=True):
    model: str
    copy: int = 0  # 0: a fresh one


class StoredCopy(msgspec.Struct, frozen=True):
    info: VolumeCopyInfo
    files: list[str]


class Move(msgspec.Struct, frozen=True):
    model: str
    epoch: int  # as the caller saw it, so that a retry does not move it twice
    request: str
    node: str = ""  # "": the scheduler chooses
    wait_s: float = 600.0  # so long, a client does not repeat the call


class Restore(msgspec.Struct, frozen=True):
    model: str
    request: str
    copy: int = 0  # 0: the last one
    dry_run: bool = False
    wait_s: float = 600.0  # as in Move
    overwrite: bool = False  # else a living holder refuses
    rollback: bool = False


class Layout(msgspec.Struct, frozen=True):
    places: list[str]  # of the volume's paths, as in the folder of `volume get`
    filled: list[str] = []  # the paths that have had their first fill, also if they are unset now
    first_limit: int = 0  # bytes, of the volume that an upload would create; 0: the name has one


class Put(msgspec.Struct, frozen=True):
    model: str
    request: str  # it also names the upload
    wait_s: float = 600.0  # as in Move


class Reset(msgspec.Struct, frozen=True):
    model: str
    request: str
    paths: list[str]  # as the app sees them
    dry_run: bool = False
    wait_s: float = 600.0  # as in Move


class Paths(msgspec.Struct, frozen=True):
    """Some of an app's files and folders."""

    paths: list[str] = []  # the first ones, as the app sees them
    count: int = 0  # of all
    error: str = ""  # why the holder could not find them


class Compare(msgspec.Struct, frozen=True):
    """Asks which of the files that one version changes the app has changed too."""

    model: str
    old: int = 0  # a version; 0: the serving one
    new: int = 0  # 0: one with `files`, which has no record yet
    files: list[FileVersion] = []
    wait_s: float = 600.0  # as in Move


class DeleteCopy(msgspec.Struct, frozen=True):
    model: str
    request: str
    copy: int


class Delete(msgspec.Struct, frozen=True):
    model: str
    request: str


VOLUMES: Final = Method("volume.list", ListVolumes, VolumeList, Role.READER)
GET_VOLUME: Final = Method("volume.get", ByModel, VolumeInfo, Role.USER)
GET_COPY: Final = Method("volume.copy", ByCopy, StoredCopy, Role.USER)
MOVE_VOLUME: Final = Method("volume.move", Move, VolumeInfo, Role.USER, known_by="request")
RESTORE_VOLUME: Final = Method("volume.restore", Restore, VolumeCopyInfo, Role.USER, known_by="request")
PLAN_PUT: Final = Method("volume.plan-put", ByModel, Layout, Role.USER)
PUT_VOLUME: Final = Method("volume.put", Put, Empty, Role.USER, known_by="request")
RESET_VOLUME: Final = Method("volume.reset", Reset, Paths, Role.USER, known_by="request")
"""Responds with its paths, and those of the files that belong to them."""
CONFLICTS: Final = Method("volume.conflicts", Compare, Paths, Role.USER)
DELETE_COPY: Final = Method("volume.delete-copy", DeleteCopy, Empty, Role.USER, known_by="request")
DELETE_VOLUME: Final = Method("volume.delete", Delete, Empty, Role.USER, known_by="request")

# -- between nodes ---------------------------------------------------------------------------------


class Usage(msgspec.Struct, frozen=True):
    size: int  # bytes, as last measured
    filled: tuple[int, int] = (0, 0)  # the files and folders that a new secondary has, and all


HOLDER_COPY: Final = Method("volume.holder-copy", ByModel, Empty, Role.NODE, provisional=True)
"""Returns once the log has a copy with all that was written before the call."""
HOLDER_LAYOUT: Final = Method("volume.holder-layout", ByModel, Layout, Role.NODE, provisional=True)
HOLDER_CONFLICTS: Final = Method("volume.holder-conflicts", Compare, Paths, Role.NODE, provisional=True)
HOLDER_PLAN_RESET: Final = Method("volume.holder-plan-reset", Reset, Paths, Role.NODE, provisional=True)
"""Raises NotFound for a path that is not kept."""
HOLDER_CONFINED: Final = Method("volume.holder-confined", Empty, Empty, Role.NODE, provisional=True)
"""Raises PermissionDenied if the node has no sandbox."""
HOLDER_STARTED: Final = Method("volume.holder-started", ByModel, Empty, Role.NODE, provisional=True)
"""Returns once the serving version has a process. Raises ModelFailed."""
HOLDER_USAGE: Final = Method("volume.holder-usage", ByModel, Usage, Role.NODE, provisional=True)

# -- the absolute paths of an app in the sandbox ---------------------------------------------------


class PlannedMove(msgspec.Struct, frozen=True):
    model: str
    node: str = ""  # "": the scheduler chooses


class PathChange(msgspec.Struct, frozen=True):
    warning: str = ""  # "": the paths stay


class PathBase(msgspec.Struct, frozen=True):
    """What an app's paths depend on, on one node."""

    directory: str
    has_epoch: bool = False  # its resolved paths have, since 0.6.0 made its folder


PATH_CHANGE: Final = Method("volume.path-change", PlannedMove, PathChange, Role.USER)
PATH_BASE: Final = Method("volume.path-base", ByModel, PathBase, Role.NODE, provisional=True)
