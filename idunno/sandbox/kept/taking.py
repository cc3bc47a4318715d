"""Takes the kept files of an ended process into its volume. Functions raise OSError.

Rule 1: Each step can be repeated after a crash. Names in the set's folder show how far it got.
Rule 2: No file of the volume is replaced. It still has those that it has never lent.
"""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from idunno.base.os_errors import exists
from idunno.sandbox.kept import deleted
from idunno.sandbox.kept.layers import Layer, make_transparent, root_in
from idunno.sandbox.kept.loans import Loan, files_among, kept_in
from idunno.sandbox.kept.moving import handle, move_under, opened, opened_path, remove, status_of
from idunno.sandbox.kept.names import joined, parents_of
from idunno.sandbox.kept.survey import Survey
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import FILES, GIVEN, LOAN, SANDBOXES, UNFINISHED
from idunno.sandbox.volumes.places import recorded_places

REST: Final = "rest"
"""In a set's folder: the files that are not kept, until they become its FILES."""
TAKEN: Final = "taken"
"""Likewise: the layer, once it has only kept files."""
LISTED: Final = "deletions-listed"


def take_back(folder: Path, loan: Loan, volume: Path, loaded_ns: int) -> None:
    """`folder`: the set's. Its FILES then are the rest. `loaded_ns`: as in Baseline.of."""
    if not exists(folder / TAKEN):
        if (root := root_in(folder)) is None:
            return
        survey = Survey(folder, loan, volume, loaded_ns)
        if not has_begun(folder):
            add_deletions(survey, volume / FILES)
            (folder / LISTED).touch()
        resolve_given(survey, folder, root)
        _remove_links(map(survey.layer.bases.path_of_declared, loan.declared), root)
        _set_others_aside(survey, root, folder / REST)
        root.rename(folder / TAKEN)
        trees.sync(folder)
    _give_to_volume(Layer.of(folder), folder / TAKEN, volume / FILES)
    rejoin(folder)


def has_begun(folder: Path) -> bool:
    """Whether files may have left the layer, which the app has not deleted."""
    return exists(folder / LISTED)


def rejoin(folder: Path) -> None:
    """Make one layer again of what `take_back` has left, also if it was interrupted."""
    if exists(folder / TAKEN):
        (folder / TAKEN).rename(folder / FILES)
    if exists(folder / REST) and (root := root_in(folder)) is not None:
        with opened_path(root) as layer, opened_path(folder / REST) as rest:
            move_under(rest, "", layer, "")


def add_deletions(survey: Survey, top: Path) -> None:
    if paths := survey.kept_deletions:
        deleted.write(top, deleted.read(top).union(map(survey.layer.bases.name_of, paths)))


def resolve_given(survey: Survey, folder: Path, root: Path) -> None:
    """A sandbox has links for its large shipped files. One that is kept, as after a rename, needs
    their content. If the node no longer has that, the next version's file takes its place."""
    with opened_path(root) as layer:
        for path in () if survey.layer.in_container else survey.links:
            parent, _, name = path.rpartition("/")
            with opened(layer, parent) as its:
                if original := _given_path(os.readlink(name, dir_fd=its)):
                    _replace_link(its, name, folder, original)


def _given_path(target: str) -> str:
    """Where a link leads among the files that the node has given to the process; "": elsewhere."""
    path = target.partition(f"/{SANDBOXES}/")[2].partition(f"/{GIVEN}/")[2]
    return joined(GIVEN, path) if {"", ".."}.isdisjoint(path.split("/")) else ""


def _replace_link(parent: int, name: str, folder: Path, original: str) -> None:
    with opened_path(folder) as top:
        status = status_of(top, original)
    if status is None or not stat.S_ISREG(status.st_mode):
        os.unlink(name, dir_fd=parent)
        return
    remove(parent, UNFINISHED)
    shutil.copyfile(folder / original, handle(parent, UNFINISHED))
    trees.sync(handle(parent, UNFINISHED))
    os.rename(UNFINISHED, name, src_dir_fd=parent, dst_dir_fd=parent)


def _remove_links(paths: Iterable[str | None], root: Path) -> None:
    """Those that lead to the volume's own folder would pass for the app's data in the set."""
    with opened_path(root) as layer:
        for path in filter(None, paths):
            if (status := status_of(layer, path)) is not None and stat.S_ISLNK(status.st_mode):
                remove(layer, path)


def _set_others_aside(survey: Survey, root: Path, rest: Path) -> None:
    rest.mkdir(exist_ok=True)
    with opened_path(root) as layer, opened_path(rest) as aside:
        for path, kept in survey.kept.walk():
            with opened(layer, path) as folder:
                make_transparent(folder)
                if kept.others:
                    with opened(aside, path, creates=True) as target:
                        for name in kept.others:
                            move_under(folder, name, target, name)
                            remove(folder, name)  # an interrupted attempt may have left an empty folder


def _give_to_volume(layer: Layer, taken: Path, top: Path) -> None:
    left: list[str] = []  # by rule 2
    with opened_path(taken) as source, opened_path(top) as files:
        for path, name in layer.bases.roots(recorded_places(top)):
            if status_of(source, path) is None or not os.listdir(taken):
                continue
            move_under(source, path, files, name, but=left)
            for folder in (path, *parents_of(path)):
                _remove_if_empty(source, folder)
            if status_of(source, path) is not None:
                left.append(path)
    trees.sync(top)


def _remove_if_empty(top: int, path: str) -> None:
    if path and (status := status_of(top, path)) is not None and stat.S_ISDIR(status.st_mode):
        remove(top, path)


def end_loan(volume: Path, loaded_ns: int) -> bool:
    """Take back the files of its loan, whose process has ended. Returns False if they are lost."""
    if (loan := Loan.of(volume)) is None:
        return True
    if (folder := next(loan.folders(volume), None)) is not None:
        take_back(folder, loan, volume, loaded_ns)
        _give_top_to_user(Layer.of(folder), volume / FILES)
    elif loan.names is None or not set(files_among(loan.names)) <= set(files_among(kept_in(volume))):
        return False
    (volume / LOAN).unlink()
    trees.sync(volume)
    return True


def _give_top_to_user(layer: Layer, top: Path) -> None:
    """Its owner says whose files the next container's user gets (owners.py)."""
    if layer.user and top.lstat().st_uid == os.geteuid():
        os.lchown(top, *layer.user)
