"""The note for a project that has no list of packages."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterable
from pathlib import Path

from idunno.base.text import some_of
from idunno.models.kinds.files import REQUIREMENTS


def guessed_list_note(folder: Path, packages: Iterable[str], unknown: Collection[str]) -> str:
    """With the command that saves the guess. `unknown`: the imports that got no package."""
    file, lines = folder / REQUIREMENTS, sorted(set(packages))
    unguessed = f"no package is guessed for {some_of(sorted(unknown))}"
    if not lines:
        return f"{unguessed}: list the packages in {file}"
    save = f"`printf '%s\\n' {shlex.join(lines)} >> {shlex.quote(str(file))}`"
    if unknown:
        return f"{unguessed}: save the guessed list of packages with {save}, and add any that it lacks"
    return f"it has no list of packages: to save the guessed one, run {save}"
