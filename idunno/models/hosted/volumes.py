"""The paths and limits of files that outlast processes and versions: a volume (decision 94), and
cache directories (decision 91)."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Sequence
from itertools import permutations
from pathlib import PurePosixPath
from typing import Final

from idunno.base.errors import Conflict, InvalidArgument
from idunno.models.hosted.replication import WorkerCounts

HISTORY_SINCE: Final = 10
"""The one that brought more copies, their marks, and restores on a living holder."""
TAKEOVER_SINCE: Final = 11
"""The one from which a new path takes over the files of a process."""
KEEPS_SINCE: Final = 12
"""The one from which a name gets a volume for the files that its app writes (decision 124)."""
SECONDARIES_SINCE: Final = 12
"""The one from which a volume may have a secondary (decision 126)."""
DISCARDED_DAYS: Final = 14
"""How long a node keeps the files that an ended process has written outside a volume."""
DISCARDED_SMALL_BYTES: Final = 100 * 10**6
"""Up to this size, the most valuable of them stay even on a short disk."""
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
CACHE_SIZE_DEFAULT: Final = 200 * 10**9
"""The weights of a model with 70 billion parameters have 140 GB."""
CACHE_SIZE_MAX: Final = 10**14
NAMES_SHOWN: Final = 5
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
    is_others_home = path.startswith("~") and not path.startswith("~/")
    if is_others_home or not _is_plain(path):
        raise InvalidArgument(
            f"{path[:80]!r} is no path for a volume: write one as the app sees it, such as data, ~/data or /app/data, "
            f"in at most {PATH_BYTES_MAX} bytes, and without `..`, colons, commas or backslashes"
        )
    if f"{path}/".startswith(_KERNEL_FOLDERS):
        raise InvalidArgument(f"{path} belongs to the kernel: name the folder or file that the app writes")


def _is_plain(path: str) -> bool:
    has_odd_character = any(character < " " or character in ":,\\\x7f" for character in path)
    is_normal = path == normal_path(path) and ".." not in PurePosixPath(path).parts
    return is_normal and not has_odd_character and len(path.encode()) <= PATH_BYTES_MAX


def normal_folder(path: str) -> str:
    """A cache directory in its stored form."""
    return normal_path(path.rstrip("/") or path)


def check_caches(paths: Sequence[str], size: int, volumes: Sequence[str]) -> None:
    """Raises InvalidArgument."""
    if len(paths) > PATHS_MAX:
        raise InvalidArgument(f"these are {len(paths)} cache directories, but the limit is {PATHS_MAX}")
    for path in paths:
        if not path.startswith("/") or path.endswith("/") or not _is_plain(path):
            raise InvalidArgument(
                f"{path[:80]!r} is no cache directory: write a folder's whole path in the container, such as "
                f"/root/.cache, in at most {PATH_BYTES_MAX} bytes, and without `..`, colons, commas or backslashes"
            )
        if f"{path}/".startswith(_KERNEL_FOLDERS):
            raise InvalidArgument(f"{path} belongs to the kernel: name the folder into which the app downloads")
        for other in (*(one for one in paths if one != path), *volumes):
            if PurePosixPath(path).is_relative_to(other) or PurePosixPath(other).is_relative_to(path):
                what = "volume" if other in volumes else "cache directory"
                raise InvalidArgument(f"the cache directory {path} overlaps the {what} {other}: keep only one of them")
    if size and not SIZE_MIN <= size <= CACHE_SIZE_MAX:
        raise InvalidArgument(f"{size:,} bytes are no size of a cache: write one from 1MB to 100TB")


def has_a_volume(model: str, *, is_kept: bool) -> str:
    """The start of a refusal. `is_kept`: it has no declared path, so its owner may not know."""
    return f"{model} has a volume" + " for the files that it has written" * is_kept


def volume_conflict(model: str, consequence: str, remedy: str, *, is_kept: bool) -> Conflict:
    """The refusal of something that a volume rules out. `is_kept`: as in `has_a_volume`."""
    ways_out = (
        f". If those files need not last, run `idunno config {model} --ephemeral`; "
        f"if it no longer writes any, `idunno volume delete {model}` deletes them"
    )
    return Conflict(f"{has_a_volume(model, is_kept=is_kept)}, {consequence}: {remedy}" + ways_out * is_kept)


def stateless_conflict(model: str) -> Conflict:
    """For a version that is declared stateless, of a name with kept files."""
    remedy = "deploy it without `--route`, several workers, and `processes` above 1 in model.toml"
    return volume_conflict(model, "which a stateless version would lack", remedy, is_kept=True)


def check_one_process(
    model: str, counts: WorkerCounts, *, is_kept: bool, is_trial: bool = False, is_strict: bool = False
) -> None:
    """Raises Conflict for what a version with a volume cannot have."""
    if is_trial:
        remedy = "deploy it without a canary or shadow, or try the version under another name"
        raise volume_conflict(model, "and so only one process", remedy, is_kept=is_kept)
    if counts.ask_for_several:
        raise volume_conflict(model, "and so only one process", "leave out the counts of workers", is_kept=is_kept)
    if is_strict:
        raise volume_conflict(model, "to which a replay would write", "deploy it without `--strict`", is_kept=is_kept)


def listed(files: Sequence[str]) -> str:
    shown = ", ".join(files[:NAMES_SHOWN])
    return f"{shown} and more files" if len(files) > NAMES_SHOWN else shown


def is_within(path: str, volumes: Iterable[str]) -> bool:
    """Whether one of a volume's paths has this one. `/app/data` is taken to be `data`."""
    places = [str(one) for one in (PurePosixPath(path), *PurePosixPath(path).parents)]
    return any(
        one == place or (one.startswith("/") and one.endswith(f"/{place}"))
        for one in map(posixpath.normpath, volumes)
        for place in places
    )
