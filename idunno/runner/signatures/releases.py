"""Finds the files that a new version loads with another release than the one that saved them."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from idunno.base.errors import ModelFailed
from idunno.models.findings import Gain
from idunno.models.hosted.link_advice import Advice
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.kinds.releases import Mismatch, mismatches
from idunno.models.kinds.usage import is_model_file
from idunno.runner.interface.causes import report_cause


class ReleaseWatch:
    """The model files in use: those that the code is seen to name, and those that it opens from now
    on, perhaps by a path from its settings."""

    def __init__(self, files: Mapping[str, Path], named: Mapping[str, Path]) -> None:
        self._used = dict(named)
        self._others = {name: path for name, path in files.items() if name not in named and is_model_file(path)}
        self._watched: dict[str, str] = {}  # names by real path
        # An audit hook cannot be removed, and slows the process. So few models get this one.
        if any(mismatches(self._others)):
            self._watched = {os.path.realpath(path): name for name, path in self._others.items()}
            sys.addaudithook(self._on_event)

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event != "open" or not self._watched or isinstance(arguments[0], int):
            return
        if name := self._watched.get(os.path.realpath(os.fsdecode(arguments[0]))):
            self._used[name] = self._others[name]

    def so_far(self) -> Iterator[Mismatch]:
        return mismatches(self._used)

    def finish(self, *, may_load_later: bool = False) -> tuple[Mismatch, ...]:
        """Stop watching, and return the mismatches. `may_load_later`: if no file is in use yet, a
        request may load any of them, as Django imports its views only then."""
        self._watched = {}
        return tuple(mismatches(self._others if may_load_later and not self._used else self._used))


def refuse_pickles(found: Iterable[Mismatch], *, may_be_unused: bool = False) -> None:
    """Raises ModelFailed, since another release may load a pickle and predict otherwise."""
    if pickles := [one for one in found if one.release.is_pickled]:
        report_cause(Advice(gain=Gain.PYTHON))
        unused = f". Name a file that the app never loads in {IGNORE}" if may_be_unused else ""
        raise ModelFailed(
            f"{'; '.join(map(str, pickles))}, and could predict otherwise: {pickles[0].remedy}. To keep "
            f"{pickles[0].installed}, check it against your own outputs with `--relax --expect FILE`{unused}"
        )
