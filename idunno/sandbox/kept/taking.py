"""Takes the kept files of an ended process into its volume. Functions raise OSError.

Rule 1: Each step can be repeated after a crash. Names in the set's folder show how far it got.
Rule 2: A layer is surveyed once, before anything moves, since it looks different afterwards.
Rule 3: No file of the volume is replaced. It still has those that it has never lent.
"""

from __future__ import annotations

import json
import os
import stat
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.os_errors import exists
from idunno.sandbox.kept import deleted
from idunno.sandbox.kept.layers import Layer, make_transparent, root_in
from idunno.sandbox.kept.loans import Loan, files_among, kept_in
from idunno.sandbox.kept.moving import (
    NOT_THERE,
    copy_in,
    move_apart,
    move_entries,
    move_under,
    opened,
    opened_path,
    remove,
    status_of,
)
from idunno.sandbox.kept.survey import Survey
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import FILES, LOAN, PARTIAL_STORES
from idunno.sandbox.volumes.places import recorded_places

PLAN: Final = "plan"
"""In a set's folder, from before the first of its files moves."""
REST: Final = "rest"
"""Likewise: the files that are not kept, until they become its FILES."""
TAKEN: Final = "taken"
"""Likewise: the layer, once it has only kept files."""


class _Plan(NamedTuple):
    """What the survey has found."""

    claim: str  # a set may be claimed again, with more paths
    others: Mapping[str, Sequence[str]]  # for each kept folder that has any, or is opaque
    borrowed: Mapping[str, str]


def take_back(folder: Path, loan: Loan, volume: Path, loaded_ns: int) -> None:
    """`folder`: the set's. Its FILES then are the rest. `loaded_ns`: as in Baseline.of."""
    layer, files = Layer.of(folder), folder / FILES
    if not exists(folder / TAKEN):
        if (root := root_in(folder)) is None:
            return
        if root != files:  # a container's layer could not be found once it is empty
            root.rename(files)
        plan = _plan(folder, loan, volume, loaded_ns)
        if plan.borrowed:
            copy_borrowed(plan.borrowed, files)
            trees.write_atomically(folder / PLAN, json.dumps(plan._replace(borrowed={})))
        _remove_links(map(layer.bases.path_of_declared, loan.declared), files)
        _set_others_aside(plan.others, files, folder / REST)
        files.rename(folder / TAKEN)
        trees.sync(folder)
    with opened_path(folder / TAKEN) as taken, opened_path(volume / FILES) as top:
        move_apart(taken, layer.bases.roots(recorded_places(volume / FILES)), top)
    rejoin(folder)


def has_begun(folder: Path) -> bool:
    """Whether files may have left the layer, which the app has not deleted."""
    return exists(folder / PLAN)


def rejoin(folder: Path) -> None:
    """Make one layer again of what `take_back` has left, also if it was interrupted."""
    if exists(folder / TAKEN):
        (folder / TAKEN).rename(folder / FILES)
    if exists(folder / REST) and exists(folder / FILES):
        with opened_path(folder / FILES) as layer, opened_path(folder / REST) as rest:
            move_under(rest, "", layer, "")


def _plan(folder: Path, loan: Loan, volume: Path, loaded_ns: int) -> _Plan:
    """It also updates the volume's records."""
    claim = json.dumps([volume.name, loan.keeps, loan.whole])
    if has_begun(folder) and (plan := _Plan(*json.loads((folder / PLAN).read_bytes()))).claim == claim:
        return plan
    rejoin(folder)
    survey = Survey(folder, loan, volume, loaded_ns)
    if not has_begun(folder):
        deleted.write(volume / FILES, survey.deletions(deleted.read(volume / FILES)))
    if survey.layer.working is None:
        (volume / PARTIAL_STORES).touch()
    elif survey.baseline.has_loaded and loan.keeps:
        (volume / PARTIAL_STORES).unlink(missing_ok=True)
    settle(survey, folder)
    others = {path: sorted(kept.others) for path, kept in survey.kept.walk() if kept.others or path in survey.opaque}
    plan = _Plan(claim, others, survey.borrowed)
    trees.write_atomically(folder / PLAN, json.dumps(plan))
    return plan


def settle(survey: Survey, folder: Path) -> None:
    """Call it before the node changes an ended process's layer, or removes its originals."""
    if survey.baseline.has_loaded:
        survey.changes.settled().record(folder, syncs=True)


def copy_borrowed(borrowed: Mapping[str, str], root: Path) -> None:
    """As in Survey. If the node no longer has a file, that of the next version takes its place."""
    with opened_path(root) as layer:
        for path, original in sorted(borrowed.items()):
            parent, _, name = path.rpartition("/")
            status = status_of(layer, path)
            if status is not None and not stat.S_ISLNK(status.st_mode):
                continue
            if not os.path.lexists(original):
                remove(layer, path)
                continue
            with suppress(NotADirectoryError), opened(layer, parent, creates=True) as its:
                copy_in(original, its, name)


def _remove_links(paths: Iterable[str | None], root: Path) -> None:
    """Those that lead to the volume's own folder would pass for the app's data in the set."""
    with opened_path(root) as layer:
        for path in filter(None, paths):
            if (status := status_of(layer, path)) is not None and stat.S_ISLNK(status.st_mode):
                remove(layer, path)


def _set_others_aside(others: Mapping[str, Sequence[str]], root: Path, rest: Path) -> None:
    rest.mkdir(exist_ok=True)
    with opened_path(root) as layer, opened_path(rest) as aside:
        for path, names in others.items():
            with suppress(*NOT_THERE), opened(layer, path) as folder:  # an earlier attempt has taken it
                make_transparent(folder)
                if names:
                    with opened(aside, path, creates=True) as target:
                        move_entries(folder, names, target)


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
