"""The commit markers that Databricks writes beside the parts of tables that are not Delta.

A write creates `_started_ID` in each folder, puts `tid-ID` into the names of its parts, and ends
with `_committed_ID`, which lists the parts that it adds and removes. The others stay for days.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Mapping
from typing import Final

import msgspec

from idunno.base.errors import InvalidArgument

BYTES_MAX: Final = 256 * 1024**2
_COMMITTED: Final = re.compile(r"(^|/)_committed_(vacuum)?[0-9]+\Z")
_WRITE_ID: Final = re.compile(r"-tid-([0-9]+)-")


class _Commit(msgspec.Struct):
    added: frozenset[str] = frozenset()
    removed: frozenset[str] = frozenset()


def markers_to_read(url: str, sizes: Mapping[str, int]) -> list[str]:
    """The files of a listing that `dead_parts` needs. Raises InvalidArgument."""
    markers = [name for name, size in sizes.items() if size and "_committed_" in name and _COMMITTED.search(name)]
    if sum(sizes[name] for name in markers) > BYTES_MAX:
        raise InvalidArgument(f"{url} has more than {BYTES_MAX >> 20} MiB of commit markers: run VACUUM on it")
    return markers


def dead_parts(url: str, names: Collection[str], markers: Mapping[str, bytes]) -> set[str]:
    """The names that were never committed, or that a commit has removed. Raises InvalidArgument."""
    commits, dead = dict[str, _Commit](), set[str]()
    for marker, content in markers.items():
        try:
            commits[marker] = msgspec.json.decode(content, type=_Commit)
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            raise InvalidArgument(f"the commit marker {marker} in {url} is damaged ({error}): restore it") from error
        dead.update(posixpath.join(posixpath.dirname(marker), name) for name in commits[marker].removed)
    for name in names:
        folder, _, file = name.rpartition("/")
        if write := _WRITE_ID.search(file):
            commit = commits.get(posixpath.join(folder, f"_committed_{write[1]}"))
            # A vacuum deletes old markers, so a part without either of them counts.
            is_started = posixpath.join(folder, f"_started_{write[1]}") in names
            if is_started if commit is None else file not in commit.added:
                dead.add(name)
    return dead.intersection(names)
