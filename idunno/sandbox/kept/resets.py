"""What an app has done to its files, and how it gives that up. All of this raises OSError.

Names are plain here: `x` also stands for `_kept/_working/x`.
"""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from idunno.sandbox.kept import deleted
from idunno.sandbox.kept.loans import files_among, kept_in
from idunno.sandbox.kept.moving import handle, opened, opened_path, remove
from idunno.sandbox.kept.names import HOME, KEPT, RESERVED, WORKING, joined, parents_of
from idunno.sandbox.kept.stores import stores_in
from idunno.sandbox.kept.view import lent_by
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import FILES


class AppChanges:
    """The kept and the deleted files of a volume, also during a loan. `stack` closes it."""

    def __init__(self, volume: Path, stack: ExitStack) -> None:
        top, listed = stack.enter_context(opened_path(volume / FILES)), kept_in(volume)
        self._places = {plain(name): (top, name) for name in files_among(listed)}
        self._folders = set(map(plain, listed))
        if (lent := stack.enter_context(lent_by(volume))) is not None:
            name_of = lent.survey.layer.bases.name_of
            for folder, kept in lent.survey.kept.walk():
                paths = [joined(folder, name) for name in kept.files]
                self._places |= {plain(name_of(path)): (lent.root, path) for path in paths}
                if folder and not (kept.files or kept.folders):
                    self._folders.add(plain(name_of(folder)))
        self._deleted = set(
            map(plain, deleted.read(volume / FILES) if lent is None else lent.deletions(volume / FILES))
        )
        self._folders = _with_parents(self._folders) | _with_parents({_folder_of(name) for name in self._places})

    def has_home(self) -> bool:
        """Whether any of them is in the app's home."""
        return HOME in self._folders or any(name.startswith(f"{HOME}/") for name in self._deleted)

    def hiding(self, name: str) -> str:
        """The name of what the app has in the place of a shipped file; "": it gets that file."""
        if name in self._places or name in self._deleted or name in self._folders:
            return name
        return next((parent for parent in parents_of(name) if parent in self._places), "")

    def digest(self, name: str, size: int) -> str:
        """That of a kept link, or of a kept file with this size; else ""."""
        if name not in self._places:
            return ""
        root, path = self._places[name]
        folder, _, base = path.rpartition("/")
        with (
            suppress(FileNotFoundError, NotADirectoryError),
            opened(root, folder) as parent,
            trees.closing(os.open(base, os.O_PATH | os.O_NOFOLLOW, dir_fd=parent)) as descriptor,
        ):
            return _digest(trees.Found(name, os.fstat(descriptor), descriptor), size)
        return ""  # the app has just removed it

    def unknown(self, names: Sequence[str]) -> list[str]:
        """Those at or below which nothing is kept or deleted."""
        deleted_in = _with_parents(self._deleted)
        return [one for one in names if not (one in self._places or one in self._folders or one in deleted_in)]

    def with_stores(self, names: Sequence[str]) -> list[str]:
        """These, and then the other members of their stores, which are of no use without them."""
        entries: dict[str, set[str]] = {_folder_of(name): set() for name in names}
        for name in (*self._places, *self._folders, *names):
            folder, _, base = name.rpartition("/")
            if folder in entries:
                entries[folder].add(base)
        stores = ({joined(folder, one) for one in store} for folder, its in entries.items() for store in stores_in(its))
        members = {name for store in stores if not store.isdisjoint(names) for name in store}
        return [*names, *sorted(members.difference(names))]


def reset(volume: Path, names: Sequence[str]) -> None:
    """No process may have its files. This can be repeated after a crash, since the members of a
    store go before the name by which they are found."""
    top = volume / FILES
    with ExitStack() as stack:
        wanted = AppChanges(volume, stack).with_stores(names)
        files, listed = stack.enter_context(opened_path(top)), kept_in(volume)
        stored = [joined(folder, name) for folder, its in listed.items() for name in its]
        for group in (set(wanted) - set(names), set(names)):
            gone = sorted(_within(group, stored), reverse=True)  # a folder after its entries
            for name in gone:
                remove(files, name)
            for folder in {_folder_of(name) for name in gone} - set(gone):
                with suppress(FileNotFoundError), opened(files, folder) as changed:
                    trees.sync(handle(changed))
    listed_deleted = deleted.read(top)
    # A folder stays deleted unless a file comes back into it.
    above = _with_parents(wanted)
    back = {*_within(set(wanted), listed_deleted), *(name for name in listed_deleted if plain(name) in above)}
    deleted.write(top, listed_deleted - back)


def plain(name: str) -> str:
    if not name.startswith(f"{KEPT}/"):
        return name
    tag, _, rest = name.removeprefix(f"{KEPT}/").partition("/")
    if tag != WORKING:
        return joined(tag, rest)
    return name if rest.partition("/")[0] in RESERVED else rest


def _within(names: Collection[str], stored: Iterable[str]) -> Iterator[str]:
    """The stored names that are one of these, or lie below one."""
    prefixes = tuple(f"{name}/" for name in names)
    return (name for name in stored if name not in RESERVED and f"{plain(name)}/".startswith(prefixes))


def _folder_of(name: str) -> str:
    return name.rpartition("/")[0]


def _with_parents(names: Collection[str]) -> set[str]:
    return {*names, *(parent for name in names for parent in parents_of(name))}


def _digest(found: trees.Found, size: int) -> str:
    if stat.S_ISLNK(found.status.st_mode):
        return f"link {os.readlink('', dir_fd=found.descriptor)}"
    if not stat.S_ISREG(found.status.st_mode) or found.status.st_size != size:
        return ""
    with open(trees.open_to_read(found), "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
