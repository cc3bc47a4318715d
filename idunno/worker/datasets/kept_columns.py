"""Looks at the files that a run scores for kept columns that the dataset does not have yet."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.base.tasks import for_each
from idunno.ipc.control import UniteKept
from idunno.jobs.datasets.inputs import Inputs, folder_of
from idunno.jobs.datasets.pieces import TABLE_KINDS, Layout
from idunno.jobs.datasets.planning import RunPlan
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.store import Entry
from idunno.worker.datasets.sample import TABLES, spread
from idunno.worker.datasets.source import TAIL_BYTES, Source

BYTES: Final = 256 * TAIL_BYTES
"""Of footers or text. All workers wait meanwhile. If a new column is only in other files, those
fail, and the next run looks at them first."""


async def with_kept_columns(
    plan: RunPlan,
    spec: DatasetSpec,
    source: Source,
    inputs: Inputs,
    layouts: Mapping[str, Layout | str],
    failed: Container[str],
    *,
    is_new: bool,
    can_widen: bool,
) -> tuple[RunPlan, str]:
    """The plan with those columns, and a note. `layouts`: of the files opened so far."""
    if not (spec.keep or spec.keep_all) or inputs.kind not in TABLE_KINDS:
        return plan, ""
    if inputs.delta and (is_new or not spec.keep_all):  # all its files show the same columns
        return plan, ""
    files = list(dict.fromkeys(file for split in plan.splits if not split.error for file in split.inputs))
    found = {name: layout.kept for name, layout in layouts.items() if isinstance(layout, Layout)}

    async def look(file: Entry) -> None:
        piece = source.piece([file], inputs.partitions[folder_of(file.name)])
        is_whole = inputs.kind != "csv"  # any row of JSON may have a new field, or the first value of one
        with suppress(InvalidArgument, ModelFailed):  # the file's own task reports it
            found[file.name] = (await source.layout(file, piece, is_sample=not is_whole)).kept

    if unopened := [file for file in files if file.name not in found]:
        chosen = _within_budget(unopened, failed, has_footers=inputs.kind == "parquet")
        await for_each(list(islice(chosen, None if spec.keep_all and not inputs.delta else TABLES)), look, TABLES)
    schemas = list(dict.fromkeys(schema for file in files for schema in found.get(file.name, ())))
    if not schemas:
        return plan, ""
    inspector = source.inspectors.footers if inputs.kind in ("", "parquet") else source.inspectors.texts
    united = await inspector.inspect(UniteKept(plan.manifest.types.kept, schemas, spec, is_new))
    manifest = replace(plan.manifest, types=replace(plan.manifest.types, kept=united.kept))
    return plan._replace(manifest=manifest), united.note


def _within_budget(files: Sequence[Entry], failed: Container[str], *, has_footers: bool) -> Iterator[Entry]:
    """The last file, which is usually the newest, and one more even if they are large."""
    spent = 0
    for at, file in enumerate(dict.fromkeys([files[-1], *spread(files, failed), *files])):
        spent += TAIL_BYTES if has_footers else max(TAIL_BYTES, file.size)
        if at > 1 and spent > BYTES:
            return
        yield file
