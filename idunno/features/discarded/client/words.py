"""Sets of discarded files in words for users."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from idunno.base.text import some_of
from idunno.features.discarded.api import DiscardedReport
from idunno.features.volumes.api import DiscardedSet
from idunno.models.hosted.changed_files import is_within, listed
from idunno.models.hosted.volumes import DISCARDED_DAYS, DISCARDED_SMALL_BYTES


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


def rescue(model: str, report: DiscardedReport, leaving: str = "") -> Iterator[str]:
    """What becomes of the files of running processes. `leaving`: their node, if that leaves."""
    if leaving:
        yield f"they are lost for good with {leaving}: before that, `idunno stop {model}` and {get_command(model)} save them"
    if leaving or not report.running:
        return
    yield (
        f"{some_of(report.running)} then keeps them for up to {DISCARDED_DAYS} days, and {get_command(model)} fetches "
        f"them; if they are only temporary, `idunno config {model} --ephemeral` ends these warnings"
    )
    if report.short_of_disk:
        yield (
            f"warning: the disk of {some_of(report.short_of_disk)} is short, so a set of over "
            f"{DISCARDED_SMALL_BYTES // 10**6} MB is not kept there"
        )


def set_lines(model: str, report: DiscardedReport) -> Iterator[str]:
    """The warnings on the files that ended processes have left, and no volume has."""
    if kept := [one for one in report.sets if one.is_kept]:
        earlier = f", and of {len(kept) - 1} earlier process{'es' * (len(kept) > 2)}" if kept[1:] else ""
        yield f"{get_command(model)} fetches files that no volume has: {which(kept[-1])}{earlier}"
    yield from (lost(one) for one in report.sets if one.not_kept)
