"""The paths and limits of a volume: files that outlast processes and versions (decision 94)."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import permutations
from pathlib import PurePosixPath
from typing import Final

from idunno.base.errors import Conflict, InvalidArgument
from idunno.models.hosted.replication import WorkerCounts

VOLUMES_SINCE: Final = 9
"""The state machine version that brought them."""
HISTORY_SINCE: Final = 10
"""The one that brought more copies, their marks, and restores on a living holder."""
CLEAN: Final = "clean"
"""The consistency of a copy that was made between requests, or after an orderly stop."""
BUSY: Final = "busy"
"""A request was still open."""
KILLED: Final = "killed"
"""It is the first one after a kill or a crash."""
SIZE_DEFAULT: Final = 10 * 10**9
SIZE_MIN: Final = 10**6
"""So that a number without its unit is refused."""
SIZE_MAX: Final = 10**12
PATHS_MAX: Final = 20
PATH_BYTES_MAX: Final = 200
LEASE_S: Final = 30.0
"""How long a holder may run the process after it began a read that confirmed its epoch."""
_KERNEL_FOLDERS: Final = ("/proc/", "/sys/", "/dev/")


def normal_path(path: str) -> str:
    """A path in its stored form: `./data/` is `data`. A final slash stays where it tells a folder
    from a file, as in `index.faiss/`."""
    parts = [part for part in path.split("/") if part not in ("", ".")]
    root = "/" if path.startswith("/") else ""
    end = "/" if path.endswith("/") and PurePosixPath(path).suffix else ""
    return root + "/".join(parts) + end or "."


def check_volume(paths: Sequence[str], size: int) -> None:
    """Raises InvalidArgument."""
    if len(paths) > PATHS_MAX:
        raise InvalidArgument(f"a volume may have {PATHS_MAX} paths, not {len(paths)}: name a folder that has several")
    for path in paths:
        _check_path(path)
    for outer, inner in permutations(paths, 2):
        if inner.startswith(outer.removesuffix("/") + "/"):
            raise InvalidArgument(f"{inner} lies within {outer}: give the volume only one of them")
    if size and not SIZE_MIN <= size <= SIZE_MAX:
        raise InvalidArgument(f"{size:,} bytes are no size of a volume: write one from 1MB to 1TB")


def _check_path(path: str) -> None:
    if path in (".", "/", "~"):
        raise InvalidArgument(
            "a volume cannot have the whole project or home: name the folder or file that the app writes"
        )
    has_odd_character = any(character < " " or character in ":,\\\x7f" for character in path)
    is_others_home = path.startswith("~") and not path.startswith("~/")
    is_plain = path == normal_path(path) and ".." not in PurePosixPath(path).parts and not is_others_home
    if has_odd_character or not is_plain or len(path.encode()) > PATH_BYTES_MAX:
        raise InvalidArgument(
            f"{path[:80]!r} is no path for a volume: write one as the app sees it, such as data, ~/data or /app/data, "
            f"in at most {PATH_BYTES_MAX} bytes, and without `..`, colons, commas or backslashes"
        )
    if f"{path}/".startswith(_KERNEL_FOLDERS):
        raise InvalidArgument(f"{path} belongs to the kernel: name the folder or file that the app writes")


def check_one_process(model: str, counts: WorkerCounts, *, is_trial: bool = False, is_strict: bool = False) -> None:
    """Raises Conflict for what a version with a volume cannot have."""
    refusal = f"{model} has a volume, and so only one process"
    if is_trial:
        raise Conflict(f"{refusal}: deploy it without a canary or shadow, or try the version under another name")
    if counts.ask_for_several:
        raise Conflict(f"{refusal}: leave out the counts of workers")
    if is_strict:
        raise Conflict(f"{model} has a volume, to which a replay would write: deploy it without `--strict`")
