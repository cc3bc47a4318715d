"""Takes back the replacements that a failed or cancelled run has only begun.

The next run may have other options and inputs. It must know that the earlier results are still
there, or the guard could not protect them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from idunno.jobs.datasets.manifest import Manifest, Part
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.store import Entry


def rolled_back(
    manifest: Manifest, spec: DatasetSpec, output: Mapping[str, Entry], in_table: Collection[str] | None = None
) -> Manifest:
    """The manifest in which each input has its earlier parts again, unless newer ones have taken
    their place. `in_table`: the parts of a Delta output."""
    if all(part.state == "done" for part in manifest.parts):
        return manifest
    parts = _with_same_rows_restored(manifest.parts, output)
    rivals = _Rivals(parts, spec, output, in_table)
    return replace(manifest, parts=[rivals.settled(part) for part in parts])


def _with_same_rows_restored(parts: Sequence[Part], output: Mapping[str, Entry]) -> list[Part]:
    """A pending part that was to have the rows and the model of an earlier one gives way to that,
    whatever has become of the other parts of its file."""
    by_name = {part.name: part for part in parts}
    for part in parts:
        if (before := part.before) is None or part.state != "pending":
            continue
        if not part.carry and (before.inputs, before.span, before.model) != (part.inputs, part.span, part.model):
            continue
        if before.name != part.name:
            by_name[part.name] = replace(part, state="superseded", carry=None, before=None, error="")
        elif not part.version and part.name in output and output[part.name].version != before.version:
            # Only the receipt was lost. Unless it was a copy, the part is scored once more.
            if not part.carry:
                continue
            before = replace(before, version=output[part.name].version, digest="")
        if before.inputs == part.inputs:  # the other files of a group may have rivals
            by_name[before.name] = replace(before, error=part.error)
    return list(by_name.values())


class _Rivals:
    """The older and the newer parts of each input that has both. All of one side stay, since the
    two may divide a file differently."""

    def __init__(
        self, parts: Sequence[Part], spec: DatasetSpec, output: Mapping[str, Entry], in_table: Collection[str] | None
    ) -> None:
        self._spec, self._output, self._in_table, self._selection = spec, output, in_table, Selection(spec)
        older: dict[str, list[Part]] = defaultdict(list)
        newer: dict[str, list[Part]] = defaultdict(list)
        for part in parts:
            if (old := part if self._is_older(part) else part.before) is not None:
                for name in self._counting(old):
                    older[name].append(old)
            for file in part.inputs if self._is_newer(part) else ():
                newer[file.name].append(part)
        self._restored = {name for name in older if self._older_stay(name, older[name], newer[name])}
        self._finished = {name for name in older if {part.state for part in newer[name]} == {"done"}}

    def settled(self, part: Part) -> Part:
        """The part's record, or that of the earlier one whose name it had taken."""
        restored = self._counting(part) & self._restored
        if not restored and self._is_older(part):  # it must not come back beside its successors later
            return replace(part, replaced=part.replaced | (self._counting(part) & self._finished))
        if not restored:
            return replace(part, before=None)
        if self._is_older(part):
            others = {file.name for file in part.inputs} - restored
            return replace(part, state="done", is_orphan=False, replaced=frozenset(others))
        if part.before is not None:
            return replace(part.before, error=part.error)
        if not self._is_newer(part):
            return part
        if part.state == "done" and len(restored) < len(part.inputs):
            return replace(part, replaced=part.replaced | restored)
        return replace(part, state="superseded", carry=None)

    def _counting(self, part: Part) -> set[str]:
        """Its inputs, except those that later parts have taken over. A Delta table has all rows of
        its parts, whatever becomes of their successors."""
        return {file.name for file in part.inputs} - (part.replaced if self._in_table is None else set())

    def _is_older(self, part: Part) -> bool:
        """Outside the selection, a Delta table keeps what it has in any case."""
        if part.state != "superseded" or not part.version:
            return False
        return self._in_table is None or (part.name in self._in_table and self._selection.reaches(part))

    def _is_newer(self, part: Part) -> bool:
        """Whether it is a successor. The parts that a Delta table has are none."""
        return part.state != "superseded" and part.name not in (self._in_table or ())

    def _older_stay(self, name: str, older: Sequence[Part], newer: Sequence[Part]) -> bool:
        finished = [part for part in newer if part.state == "done"]
        if self._in_table is None:
            return not finished and all(map(self._has_file, older))
        if not finished or not all(part.name in self._output for part in finished):  # VACUUM may have deleted them
            return True
        # No reader has seen the newer ones, so history can still be kept.
        is_unchanged = _input_named(name, older[0]) == _input_named(name, finished[0])
        is_other = len(finished) < len(newer) or older[0].model != finished[0].model
        return self._spec.keep_history and is_unchanged and is_other

    def _has_file(self, part: Part) -> bool:
        return part.name in self._output and self._output[part.name].version == part.version


def _input_named(name: str, part: Part) -> Entry:
    return next(file for file in part.inputs if file.name == name)
