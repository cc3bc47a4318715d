"""Gives the hooks to the Pythons of an image that has Django. Other containers get nothing.

A `.pth` file loads them, since a start script may replace PYTHONPATH.
"""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Callable, Iterable
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.sandbox.migrations.in_container import FAILURES, REASON_BYTES_MAX, SETTLED

FOLDERS_MAX: Final = 5_000
ENTRIES_MAX: Final = 2_000
"""Of one folder. A larger one has data."""
PACKAGE: Final = "idunno_migrations"
_TARGET: Final = "/.idunno-migrations"
_MODULES: Final = (
    *(f"migrations/{name}.py" for name in ("__init__", "copies", "databases", "hooks", "in_container", "migrating")),
    "child/after_import.py",
)
_SITES: Final = ("site-packages", "dist-packages")
_LIBRARY: Final = re.compile(r"(python|pypy)3[.\d]*t?")
_WITHOUT_PYTHON: Final = re.compile(
    r"/(etc|var/(lib/(dpkg|apt)|cache)|usr/(local/)?(share|include|s?bin|lib/[^/]*-linux-[^/]*))"
)
_SKIPPED_NAMES: Final = frozenset(("node_modules", "__pycache__", ".git", "pkgs"))
_MARK: Final = "django/db/migrations"


def write_hooks(folder: Path, seen_as: str) -> None:
    """Fill a new folder with the code, the files that it shares, and the `.pth` file. `seen_as`:
    its path for the app. Raises OSError."""
    (folder / PACKAGE).mkdir(parents=True)
    for module in _MODULES:
        file = Path(__file__).parents[1] / module
        (folder / PACKAGE / file.name).write_text(re.sub(r"from idunno[\w.]*\.", "from .", file.read_text("utf-8")))
    start = (
        f"sys.path.append({seen_as!r}); from {PACKAGE}.in_container import ContainerHooks; "
        f"sys.path.pop(); ContainerHooks({seen_as!r}).install()"
    )
    (folder / f"{PACKAGE}.pth").write_text(
        f"import sys; sys.version_info < (3, 7) or {PACKAGE!r} in sys.modules or exec({start!r})\n"
    )
    (folder / SETTLED).touch()
    os.mkfifo(folder / FAILURES)
    for name in (SETTLED, FAILURES):
        (folder / name).chmod(0o666)  # a start script may change its user


def sites_with_hooks(layers: Iterable[Path]) -> list[PurePosixPath]:
    """The folders for the packages of all its Pythons, if the image has Django anywhere. It follows
    no link. Raises OSError."""
    sites, has_django = set[PurePosixPath](), False
    pending = deque((str(layer), "") for layer in layers)
    for _ in range(FOLDERS_MAX):
        if not pending:
            break
        layer, folder = pending.popleft()
        name = folder.rpartition("/")[2]
        if name in _SITES:
            sites.add(PurePosixPath(folder))
            has_django = has_django or _is_folder(layer + folder, _MARK)
        elif name == "django" and _is_folder(layer + folder.rpartition("/")[0], _MARK):  # from `pip install --target`
            has_django = True
        else:
            pending.extend((layer, below) for below in _worth_a_look(layer, folder))
    return sorted(one for one in sites if ":" not in str(one)) if has_django else []


def _worth_a_look(layer: str, folder: str) -> list[str]:
    parent, _, name = folder.rpartition("/")
    if parent.endswith(("/lib", "/lib64")) and _LIBRARY.fullmatch(name):
        return [f"{folder}/{one}" for one in _SITES if _is_folder(layer + folder, one)]
    with os.scandir(layer + folder) as entries:
        names = [one.name for one in islice(entries, ENTRIES_MAX) if one.is_dir(follow_symlinks=False)]
    paths = (f"{folder}/{one}" for one in names if one not in _SKIPPED_NAMES)
    return [one for one in paths if not _WITHOUT_PYTHON.fullmatch(one)]


def _is_folder(start: str, path: str) -> bool:
    steps = [os.path.join(start, one) for one in (PurePosixPath(path), *PurePosixPath(path).parents[:-1])]
    return all(os.path.isdir(one) and not os.path.islink(one) for one in reversed(steps))


class MountedHooks:
    """Those of one container, not yet created. `layers`: its image's. `folder`: a new one for the
    hooks, which Podman sees as `source`. `root_id`: the container's root. Raises OSError."""

    def __init__(self, layers: Iterable[Path], folder: Path, source: str, root_id: int) -> None:
        self.options: list[str] = []
        """Of `podman create`."""
        self._failures: int | None = None
        if sites := sites_with_hooks(layers):
            write_hooks(folder, _TARGET)
            for path in (folder, *folder.rglob("*")):
                os.chown(path, root_id, root_id)
            self._failures = os.open(folder / FAILURES, os.O_RDWR)
            files = (f"--volume={source}/{PACKAGE}.pth:{site}/{PACKAGE}.pth" for site in sites)
            self.options = [f"--volume={source}:{_TARGET}", *files]

    def report_failure(self, report: Callable[[str], None]) -> None:
        """Wait for a migration to fail, which may be never."""
        if self._failures is not None:
            report(os.read(self._failures, REASON_BYTES_MAX).decode(errors="replace"))
