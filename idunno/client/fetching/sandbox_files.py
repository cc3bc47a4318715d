"""Finds what a project has added to its home in the sandbox. No link is followed."""

from __future__ import annotations

import filecmp
import os
import stat
from collections.abc import Iterator, Mapping, Set
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.models.fetched.archives import Added
from idunno.models.fetched.record import FETCHED_FILES_MAX, PROJECT

ENTRIES_MAX: Final = 2 * FETCHED_FILES_MAX
"""With the project's own files, and those that will be left out."""
OF_THE_SANDBOX: Final = (".libraries", ".idunno-")
"""The beginnings of the paths that each process gets for itself."""


def entries_in(home: Path) -> Iterator[tuple[str, os.stat_result]]:
    """Raises ModelFailed, OSError."""
    pending, count = [str(home)], 0
    while pending:
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(pending.pop()) as found:
            for entry in found:
                count += 1
                if count > ENTRIES_MAX:
                    raise ModelFailed(f"the project has written more than {ENTRIES_MAX:,} files: let it download fewer")
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
                with suppress(FileNotFoundError):  # the project has just removed it
                    yield os.path.relpath(entry.path, home), entry.stat(follow_symlinks=False)


def added_to(home: Path, given: Set[str]) -> list[Added]:
    """`given`: the paths of the project's own files and folders. Call it when it has ended."""
    added = []
    for name, found in entries_in(home):
        if name in given or name.startswith(OF_THE_SANDBOX):
            continue
        if stat.S_ISLNK(found.st_mode):
            added.append(Added(name, link=_target(home / name, home)))
        elif stat.S_ISREG(found.st_mode):
            added.append(Added(name, home / name, found.st_size, mode=0o644))
        elif stat.S_ISDIR(found.st_mode):
            added.append(Added(name))
    return added


def changed_in(home: Path, originals: Mapping[str, str]) -> list[str]:
    """The project's own files that now differ. `originals`: the path of each on this machine."""
    plain = {name for name, found in entries_in(home) if stat.S_ISREG(found.st_mode)}
    names = [name for name in originals if f"{PROJECT}/{name}" in plain]
    return [name for name in names if not filecmp.cmp(originals[name], home / PROJECT / name, shallow=False)]


def _target(link: Path, home: Path) -> str:
    """Relative inside the home, which has another path in each process, and else absolute."""
    target = Path(os.path.normpath(link.parent / link.readlink()))
    return os.path.relpath(target, link.parent) if home in target.parents else str(target)
