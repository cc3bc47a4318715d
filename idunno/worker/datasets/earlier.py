"""Finds out what is still true of the parts that the last manifest names."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.base.tasks import for_each
from idunno.jobs.datasets.copied_inputs import SIZE_AND_TIME
from idunno.jobs.datasets.inputs import Inputs, folder_of
from idunno.jobs.datasets.manifest import Manifest, Part
from idunno.jobs.store import SPECIAL, Entry
from idunno.worker.datasets import references
from idunno.worker.datasets.run import Run
from idunno.worker.datasets.source import Source

CHECKED_AT_ONCE: Final = 4


async def with_copies_recognised(run: Run, last: Manifest, output: Mapping[str, Entry]) -> Manifest:
    """The manifest with the versions that a copy or a restore has given to unchanged parts."""
    written = {one.name: one for part in last.parts if (one := part.before if part.state == "pending" else part)}
    there = [part for part in written.values() if part.version and part.name in output]
    other = [part for part in there if output[part.name].version not in (part.version, SPECIAL)]
    if not other:
        return last
    provable = [part for part in other if part.digest]
    digests = await run.store.digests(run.spec.output, [output[part.name] for part in provable])
    same = {part.name for part, digest in zip(provable, digests, strict=True) if part.digest == digest}
    # A Delta table's files never change. Of plain parts from before 0.6.0, only the size may be
    # known, which is enough if all of them have a new version.
    unprovable = [part for part in other if not part.digest]
    if last.is_delta or len(unprovable) == sum(not part.digest for part in there):
        same |= {part.name for part in unprovable if _has_size(part, output[part.name], unless_known=last.is_delta)}

    def recognised(part: Part) -> Part:
        if part.state == "pending":
            return replace(part, before=recognised(part.before)) if part.before else part
        return replace(part, version=output[part.name].version) if part.name in same else part

    return replace(last, parts=[recognised(part) for part in last.parts])


def _has_size(part: Part, file: Entry, *, unless_known: bool) -> bool:
    match = SIZE_AND_TIME.fullmatch(part.version)
    return match[1] == str(file.size) if match else unless_known


async def stale_parts(run: Run, source: Source, inputs: Inputs, last: Manifest, model: str) -> tuple[set[str], str]:
    """For `--check-paths`: the parts whose rows name a file that has changed, and a note."""
    files, now = set(inputs.files), dict[str, str]()
    parts = [part for part in last.parts if part.state == "done" and part.inputs[0] in files]

    async def check(part: Part) -> None:
        piece = source.piece(part.inputs, inputs.partitions[folder_of(part.inputs[0].name)], part.span)
        now[part.name] = ""
        with suppress(InvalidArgument):  # it is scored again, and its task reports that
            now[part.name] = await source.referenced_versions(part.inputs, piece)

    await for_each(parts, check, CHECKED_AT_ONCE)
    changed = [part for part in parts if now[part.name] != (part.referenced or references.versions_of({}))]
    # A part does not record which of its files has changed, and its other rows must stay.
    history = {part.name for part in changed if run.spec.keep_history and part.model != model}
    note = f"--check-paths leaves {len(history):,} parts of earlier versions alone, whose files may have changed"
    return {part.name for part in changed} - history, note if history else ""
