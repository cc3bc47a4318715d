"""Sets of discarded files in words for users."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from idunno.base.text import some_of
from idunno.features.discarded.api import DiscardedReport
from idunno.features.volumes.api import DiscardedSet
from idunno.models.hosted.changed_files import is_within, listed


def get_command(model: str) -> str:
    return f"`idunno volume get {model} FOLDER --discarded`"


def which(one: DiscardedSet) -> str:
    files = listed(one.files) or "its files"
    return f"{files} of version {one.version}, which ended on {one.node} at {one.ended[:19]}Z"


def lost(one: DiscardedSet) -> str:
    return f"a set is not kept, because {one.not_kept}: {which(one)}"


def obstacles(report: DiscardedReport, new_paths: Sequence[str], advised: Sequence[str]) -> Iterator[str]:
    """Why the paths that the user adds, or is advised to, would not get the app's files."""
    if report.why_no_takeover and (new_paths or report.running):
        yield f"a new path of a volume does not take over its files, because {report.why_no_takeover}"
    elif own := [path for path in dict.fromkeys([*new_paths, *advised]) if is_within(path, report.own_paths)]:
        yield f"its volume has earlier files for {some_of(own)}, which are never overwritten"


def set_lines(model: str, report: DiscardedReport) -> Iterator[str]:
    """The warnings on the files that ended processes have left, and no volume has."""
    if kept := [one for one in report.sets if one.is_kept]:
        earlier = f", and of {len(kept) - 1} earlier process{'es' * (len(kept) > 2)}" if kept[1:] else ""
        yield f"{get_command(model)} fetches files that no volume has: {which(kept[-1])}{earlier}"
    yield from (lost(one) for one in report.sets if one.not_kept)
