"""What a node does with the layer of a process that has no loan (decision 114). Functions get the
folder of the process or set, and raise OSError. After `tidy`, a set has a volume's layout."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.os_errors import is_dir
from idunno.sandbox.kept import taking
from idunno.sandbox.kept.layers import root_in
from idunno.sandbox.kept.loans import Loan
from idunno.sandbox.kept.survey import Survey, Written
from idunno.sandbox.volumes.layout import FILES

NAMES_MAX: Final = 6


class Summary(NamedTuple):
    """What a process has written since its load."""

    files: Sequence[str] = ()  # a few, as their owner knows them: databases, other data, and then the rest
    data_bytes: int = 0
    has_data: bool = False
    has_database: bool = False  # among its data


def summary(folder: Path, loaded_ns: int) -> Summary:
    """`loaded_ns`: as in Baseline.of."""
    survey = Survey(folder, Loan(""), loaded_ns=loaded_ns)
    deleted = [] if taking.has_begun(folder) else sorted(survey.deleted)[:NAMES_MAX]
    paths = list(chain(_most_telling(survey.data), deleted, _most_telling(survey.temporary)))[:NAMES_MAX]
    return Summary(
        list(map(survey.layer.bases.shown, paths)),
        sum(one.size for one in survey.data.values()),
        bool(survey.data or deleted),
        any(one.is_database for one in survey.data.values()),
    )


def _most_telling(written: Mapping[str, Written]) -> list[str]:
    return sorted(written, key=lambda path: (not written[path].is_database, path.count("/"), path))[:NAMES_MAX]


def tidy(folder: Path, loaded_ns: int, foreign: Sequence[str]) -> list[Path]:
    """Give the layer its name in a set. Returns what the caller must remove: the other folders, and
    the `foreign` files, which the node has put into the layer."""
    taking.rejoin(folder)
    files = folder / FILES
    if (root := root_in(folder)) is None:
        files.mkdir()
    elif root != files:
        survey = Survey(folder, Loan(""), loaded_ns=loaded_ns)
        taking.settle(survey, folder)
        taking.copy_borrowed(survey.borrowed, root)
        root.rename(files)
    others = [path for path in folder.iterdir() if path != files and is_dir(path)]
    return [*others, *(files / name for name in foreign if os.path.lexists(files / name))]
