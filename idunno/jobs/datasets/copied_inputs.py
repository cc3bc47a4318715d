"""Tells a plain input that was copied or restored from one that has changed.

A run reads only some bytes of a file, so the manifest has no digests of inputs. In a shared folder,
it has their sizes and modification times.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from idunno.jobs.datasets.manifest import Manifest, Part
from idunno.jobs.store import Entry

SIZE_AND_TIME: Final = re.compile(r"([0-9]+)-([0-9]{17,20})")
"""The version of a file in a shared folder."""
RESOLUTIONS_NS: Final = (100, 10**3, 10**6, 10**9)
"""Of the times that file systems and backups keep. GNU tar and scp keep whole seconds."""
COPIED_SHARE: Final = 0.75
"""Of the files, above which their new versions are more likely from a copy than from edits."""


def with_restored_inputs(last: Manifest, listed: Iterable[Entry]) -> Manifest:
    """The manifest with the new versions of inputs whose times have only been truncated."""
    files = {file.name: file for file in listed}

    def current(scored: Entry) -> Entry:
        file = files.get(scored.name, scored)
        return file if file != scored and _has_truncated_time(file, scored) else scored

    def updated(part: Part) -> Part:
        before = updated(part.before) if part.before else None
        return replace(part, inputs=[current(file) for file in part.inputs], before=before)

    return replace(last, parts=[updated(part) for part in last.parts])


def _has_truncated_time(file: Entry, scored: Entry) -> bool:
    """As in rsync, this misses only an edit of the same size within the same second."""
    now, before = SIZE_AND_TIME.fullmatch(file.version), SIZE_AND_TIME.fullmatch(scored.version)
    if now is None or before is None or file.size != scored.size:
        return False
    coarse, fine = sorted((int(now[2]), int(before[2])))  # the original may come back after its backup
    return any(coarse == fine // step * step for step in RESOLUTIONS_NS)


def probably_copied(last: Manifest, model: str, listed: Iterable[Entry]) -> set[str]:
    """The inputs that have a new version and their old size, if the whole input looks like a copy,
    or the files that other models have scored do."""
    files = {file.name: file for file in listed}
    done = [part for part in last.parts if part.state == "done"]
    return _copied_inputs(done, files) | _copied_inputs([part for part in done if part.model != model], files)


def _copied_inputs(parts: Iterable[Part], files: Mapping[str, Entry]) -> set[str]:
    """An edit often keeps a file's size, so a few such files show no copy."""
    present = {file for part in parts for file in part.inputs if file.name in files}
    changed = [file for file in present if file != files[file.name]]
    same_size = {file.name for file in changed if file.size == files[file.name].size}
    is_copy = len(changed) > COPIED_SHARE * len(present) and len(same_size) > max(1, len(changed) // 2)
    return same_size if is_copy else set()
