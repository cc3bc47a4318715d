"""A volume's copies and files in words for users."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from itertools import groupby
from typing import TYPE_CHECKING, Final

from idunno.base.text import escaped
from idunno.models.hosted.volumes import BUSY, KILLED

if TYPE_CHECKING:
    from idunno.features.volumes.api import Paths, VolumeCopyInfo, VolumeInfo

FLAWS: Final = {BUSY: "made during a request", KILLED: "made after a kill or crash"}
PATHS_SHOWN: Final = 6


def contents(volume: VolumeInfo) -> str:
    """What its app gets from it."""
    return ", ".join([*volume.paths, *["(what the app writes)"] * volume.keeps]) or "(unused; its files stay)"


def cost_of_loss(volume: VolumeInfo) -> str:
    """What would go with its holder's machine now."""
    if volume.secondary is not None:
        return "nothing"
    return f"the writes since {in_words(volume.copies[0])}" if volume.copies else "all its files"


def in_words(copy: VolumeCopyInfo) -> str:
    return f"copy {copy.number} of {copy.time} ({age(copy)} old)"


def age(copy: VolumeCopyInfo) -> str:
    for unit, seconds in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if copy.age_s >= 2 * seconds:
            return f"{round(copy.age_s / seconds)} {unit}"
    return "1 second" if round(copy.age_s) == 1 else f"{round(copy.age_s)} seconds"


def way_back(volume: VolumeInfo, version: int, *, has_failed: bool) -> Iterator[str]:
    """The lines that follow a rollback to this version."""
    model = volume.model
    yield f"the files in the volume of {model} stay as they are; `idunno volume show {model}` lists their copies"
    attempts = _last_attempts(volume.copies, version)
    if not attempts:
        yield f"to go back to one: `idunno volume restore {model} --copy N`"
        return
    choices = {attempts[0]: f"as version {version} left them"}
    choices.setdefault(attempts[-1], "from before the first attempt to replace it")
    for copy, which in choices.items():
        flaw = f", {FLAWS[copy.consistency]}" if copy.consistency in FLAWS else ""
        command = f"idunno volume restore {model} --copy {copy.number}" + " --rollback" * has_failed
        yield f"to get the files {which} ({age(copy)} old{flaw}): `{command}`"


def some_paths(found: Paths) -> str:
    shown = found.paths[:PATHS_SHOWN]
    more = f" and {found.count - len(shown):,} more" if found.count > len(shown) else ""
    return escaped(", ".join(shown)) + more


def conflicts_in_words(model: str, version: str, conflicts: Paths) -> str:
    """It follows "leaves"; "": there are none. `version` names the one that ships the files."""
    if conflicts.error:
        return f"{model} with its own files, which could not be compared with those of {version} ({conflicts.error})"
    if not conflicts.count:
        return ""
    paths = (f"./{path}" if path.startswith("-") else path for path in conflicts.paths)
    command = escaped(shlex.join(["idunno", "volume", "reset", model, *paths]))
    taken = "the shipped file" if conflicts.count == 1 else "the shipped files"
    if conflicts.count > len(conflicts.paths):
        taken = f"the first {len(conflicts.paths)} shipped files; it takes whole folders too"
    return (
        f"{model} with its own changes to {some_paths(conflicts)}, and without those of {version} "
        f"(when that serves, `{command}` takes {taken})"
    )


def _last_attempts(copies: list[VolumeCopyInfo], version: int) -> list[VolumeCopyInfo]:
    """The copies before the attempts to replace the version, when it last served."""
    for its_version, period in groupby(copies, lambda one: one.version):
        if its_version == version and (attempts := [one for one in period if one.precedes_rollout]):
            return attempts
    return []
