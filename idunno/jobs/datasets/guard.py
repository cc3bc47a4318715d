"""Refuses a plan that would lose good results without a reason.

A selected result may go if its input has changed, if the model or an option has changed, or with
`--all`. If its input is gone, it needs `--delete`. One that the run makes again, with the same
model from the same rows, is not lost.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Any, Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.jobs.datasets.inputs import Inputs, folder_of
from idunno.jobs.datasets.keys import folded
from idunno.jobs.datasets.manifest import Manifest, Part
from idunno.jobs.datasets.outcome import obsolete_parts
from idunno.jobs.datasets.pieces import TABLE_KINDS
from idunno.jobs.datasets.reuse import Earlier, covered_inputs, stem_of
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.store import Entry
from idunno.models.columns import listed

ELSEWHERE: Final = "choose another output"
"""The advice that never loses a result."""
_DERIVED: Final = {"input_format": "the kind of input", "hive_keys": "partition keys", "delta_columns": "columns"}
"""The options that a run finds by itself, so the user has not asked for their change. Each has its
name in messages."""


class Guard:
    """Judges one run against the `last` manifest. `model`: the run's, as in Part."""

    def __init__(self, spec: DatasetSpec, inputs: Inputs, last: Manifest, model: str) -> None:
        self._spec, self._inputs, self._last, self._model = spec, inputs, last, model
        self._selection = Selection(spec, inputs.delta.pulled_in if inputs.delta else ())
        self._files = {file.name: file for file in inputs.files}
        self._done = [part for part in last.parts if part.state == "done"]

    def advice(self) -> str:
        """How to go on if earlier results are in the way. It names `--all` only if that gives each
        of them again, or a newer model's that the user does not mind."""
        if self._inputs.has_media or any(map(self._is_irreplaceable, self._done)):
            return f"{ELSEWHERE}, as `idunno docs reference/datasets` explains"
        without = " and ".join(self._spec.selection_options + ([] if self._spec.delete else ["--no-delete"]))
        return f"{ELSEWHERE}, or score everything again with --all{f', without {without}' if without else ''}"

    def check_fit(self, manifest: Manifest) -> str:
        """A note on the parts outside the selection. Raises InvalidArgument if those, or the
        ones that `--keep-history` leaves, would not form one table with this run's."""
        last, selection = self._last, self._selection
        outside = sum(not all(selection.takes(file.name) for file in part.inputs) for part in self._done)
        if outside and self._spec.delete:
            self._check_left_out()
        if outside or (self._done and self._spec.keep_history and not self._spec.all):
            results = f"the {sum(part.rows for part in self._done):,} earlier results"
            if changed := changed_options(last.options, manifest.options):
                names = ", ".join(_DERIVED.get(name, name) for name in changed)
                raise InvalidArgument(f"{results} were made with other options ({names}): {self.advice()}")
            if msgspec.json.encode(last.types.outputs) != msgspec.json.encode(manifest.types.outputs):
                raise InvalidArgument(
                    f"{results} have other output columns or types than the model gives: {self.advice()}"
                )
        orphans = sum(part.rows for part in self._done if part.inputs[0].name not in self._files)
        if last.is_delta and orphans and not self._spec.delete and _key_names(last) != _key_names(manifest):
            raise InvalidArgument(
                f"--no-delete keeps {orphans:,} earlier results, but the input now has other partition keys than "
                f"their Delta table: {ELSEWHERE}"
            )
        return f"earlier results outside the selection stay as they are (parts: {outside:,})" if outside else ""

    def _check_left_out(self) -> None:
        """The rows of a file that is gone may now be in a selected one, while its results stay."""
        selection, is_delta = self._selection, self._inputs.delta is not None
        gone = {file.name for part in self._done for file in part.inputs if file.name not in part.replaced}
        # Old partitions expire, so --delete with --where accepts that, as stored schedules must.
        is_strict = self._spec.refuses_deletion and not is_delta
        gone = {name for name in gone - self._inputs.listed if is_strict or selection.covers(name)}
        if moved := sorted(name for name in gone if not selection.takes(name)):
            advice = "select that too and add --delete to delete its results, or give --no-delete to keep them"
            raise InvalidArgument(
                f"the input no longer has {listed(moved)}, which the selection leaves out, so rows could get two "
                f"results: {'select with --where' if is_delta else advice}"
            )

    def check_losses(self, planned: Manifest, earlier: Earlier) -> str:
        """A note on the history that goes for a reason. Raises InvalidArgument if a good result
        would go without one."""
        lost, examples, replaced = Counter[str](), dict[str, str](), 0
        is_new_recipe, gone = self._is_new_recipe(planned), Counter[str]()
        for part, file, rows in self._leaving(planned, earlier):
            if cause := self._cause(part, file, earlier, is_new_recipe=is_new_recipe):
                lost[cause] += rows
                examples.setdefault(cause, file.name)
            elif self._spec.refuses_deletion and self._inputs.delta is None and file.name not in self._inputs.listed:
                gone[file.name] += rows
            elif self._is_history(part):
                replaced += rows
        if lost:
            cause, rows = lost.most_common(1)[0]
            raise InvalidArgument(
                f"the run would lose {rows:,} earlier results, such as those of {examples[cause][:200]}, because "
                f"{cause}: {self.advice()}"
            )
        if gone:
            raise InvalidArgument(
                f"the input no longer has {listed(list(gone))}: add --delete to delete the earlier results "
                f"({gone.total():,}), or --no-delete to keep them"
            )
        note = f"{replaced:,} results of earlier versions go, as their files are changed, gone or only partly scored"
        return note if replaced else ""

    def _leaving(self, planned: Manifest, earlier: Earlier) -> Iterator[tuple[Part, Entry, int]]:
        """The inputs whose good rows the plan takes out of a part, each with their number."""
        obsolete = {part.name for part in obsolete_parts(planned, self._selection, delete=self._spec.delete)}
        staying: dict[str, set[str]] = defaultdict(set)
        for part in planned.parts:
            if part.carry and part.state == "pending":
                staying[part.carry.part].update(file.name for file in part.inputs)
            elif part.state == "done" and part.name not in obsolete:
                staying[part.name].update(file.name for file in part.inputs)
            elif part.state == "pending" and part.error:  # it fails before it replaces anything
                staying[stem_of(part.name)].update(file.name for file in part.inputs)
        for part in self._done:
            if (good := part.rows - part.row_errors) > 0 and earlier.has_rows(part):
                kept = staying[part.name] | staying[stem_of(part.name)] | part.replaced
                counted = zip(part.inputs, part.rows_by_input(), strict=True)
                yield from ((part, file, min(rows, good)) for file, rows in counted if file.name not in kept)

    def _cause(self, part: Part, file: Entry, earlier: Earlier, *, is_new_recipe: bool) -> str:
        """Why the input's results would be lost; "" if they are made again, or may go."""
        if file.name in self._files:
            if file.name in self._inputs.copied and self._is_history(part):
                return "their files have new times but the same sizes (copy them with their times, as rsync -a does)"
            must_stay = self._files[file.name] == file and self._is_history(part) and file.name not in self._partial
        else:
            must_stay = not self._spec.delete or not self._selection.takes(file.name)
        if must_stay:
            return _rewrite_cause(part, earlier)
        is_missing = file.name not in self._files and file.name not in self._inputs.empty
        return self._why_not_gone(part, file.name, is_new_recipe=is_new_recipe) if is_missing else ""

    @cached_property
    def _partial(self) -> set[str]:
        """Files that lack a part since a run has failed. They can only be scored whole."""
        divided = [part for part in self._last.parts if part.span and part.state != "superseded"]
        return {part.inputs[0].name for part in divided} - covered_inputs(divided)

    def _why_not_gone(self, part: Part, name: str, *, is_new_recipe: bool) -> str:
        """Why the rows of an earlier input may still exist, although the run has no such input."""
        if key := self._selection.lacking_key(name):
            return f"they are older than the partition key {key}, so --where cannot tell which of them to leave"
        if self._spec.all or is_new_recipe:
            return ""
        if name in self._inputs.listed:
            return "their files are still there, but other files would now be taken for the input"
        if (kind := self._last.options.get("input_format")) != self._inputs.kind and not self._are_tables(kind):
            return f"the input has no more {kind or 'table'} files, but only others"
        if folder_of(name) in self._inputs.doubtful and self._is_history(part):
            return "their rows may be in files that OPTIMIZE has made, where they cannot be told from new ones"
        return ""

    def _are_tables(self, last_kind: object) -> bool:
        """A table may be converted to another format."""
        return last_kind in TABLE_KINDS and self._inputs.kind in TABLE_KINDS

    def _is_new_recipe(self, planned: Manifest) -> bool:
        before, now = ({**one.options, **dict.fromkeys(_DERIVED)} for one in (self._last, planned))
        return not self._spec.keep_history and (self._last.model, before) != (self._model, now)

    def _is_history(self, part: Part) -> bool:
        return self._spec.keep_history and not self._spec.all and part.model != self._model

    def _is_irreplaceable(self, part: Part) -> bool:
        """Whether `--all`, without a selection and `--no-delete`, would lose kept results."""
        is_left_alone = not self._selection.reaches(part) or self._selection.lacking_key(part.inputs[0].name)
        if part.model != self._model and (self._spec.keep_history or is_left_alone):
            return True
        if is_left_alone:
            return any(file.name not in self._inputs.listed for file in part.inputs)
        is_same_kind = self._last.options.get("input_format") == self._inputs.kind
        absent = [file.name for file in part.inputs if file.name not in self._files]
        return any(not self._spec.delete or not is_same_kind or name in self._inputs.listed for name in absent)


def _key_names(manifest: Manifest) -> set[str]:
    keys = manifest.options.get("hive_keys")
    return {str(key).rpartition(": ")[0] for key in keys} if isinstance(keys, list) else set()


def _rewrite_cause(part: Part, earlier: Earlier) -> str:
    """Why rows that should stay cannot be taken over from their part."""
    if part.name not in earlier.output:
        return "OPTIMIZE has merged them with results that must be replaced, and VACUUM has deleted their own part"
    if not earlier.has_file(part):
        return "another program has written their part, which a backup may still have as it was"
    return "other parts of their file are missing"


def changed_options(before: Mapping[str, Any], now: Mapping[str, Any]) -> list[str]:
    """The options that keep earlier parts from staying beside new ones. Types that only the model
    sees may change, and so may `--per-file`, as many errors advise."""
    before, now = _of_table(before), _of_table(now)
    return sorted(name for name in before | now if before.get(name) != now.get(name))


def _of_table(options: Mapping[str, Any]) -> dict[str, Any]:
    shown = {**options, "delta_columns": None, "per_file": None}
    match options:
        case {"hive_keys": list(typed), "schema": dict(schema), "keep": list(keep), "keep_all": keep_all}:
            keys = sorted(str(key).rpartition(": ")[0] for key in typed)
            kept = {folded(str(name)) for name in (schema if keep_all else keep) if name not in keys}
            shown["schema"] = {name: kind for name, kind in schema.items() if folded(name) in kept}
            shown["hive_keys"] = typed if options.get("format") == "delta" else keys
    return shown
