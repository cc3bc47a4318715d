"""Looks at the files that a run scores for kept columns that are new, or need a wider type."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.base.tasks import for_each
from idunno.ipc.control import Inspect, UniteKept, Wanted
from idunno.jobs.datasets.inputs import Inputs, folder_of
from idunno.jobs.datasets.manifest import Manifest
from idunno.jobs.datasets.pieces import TABLE_KINDS, Layout, Piece, Span
from idunno.jobs.datasets.planning import RunPlan
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.store import Entry
from idunno.models import options
from idunno.models.signature import JSON, Signature, TensorSpec
from idunno.worker.datasets.sample import TABLES, spread
from idunno.worker.datasets.source import TAIL_BYTES, Source

BYTES: Final = 256 * TAIL_BYTES
"""Of footers or text. All workers wait meanwhile. If a new column or a wider value is only in other
files, those fail, and the next run looks at them."""
VALUE_BYTES: Final = 1024**3
"""The same for the size of the files of which a kept column is read, to see whether it fits."""
_STAND_IN: Final = "(no column)"
_READER: Final = Signature("python", (TensorSpec("t", JSON, (None,), 0, "columns", (_STAND_IN,)),), (), typed=True)
"""A table is opened for a model. This one takes only a synthetic key, which needs no bytes."""

Schemas = Mapping[Entry, Sequence[bytes]]
"""Of the kept columns of each file."""


async def with_kept_columns(
    plan: RunPlan,
    spec: DatasetSpec,
    source: Source,
    inputs: Inputs,
    layouts: Mapping[str, Layout | str],
    failed: Container[str],
    *,
    is_new: bool,
) -> tuple[RunPlan, str]:
    """The plan with those columns, and a note. `layouts`: of the files opened so far. Raises
    InvalidArgument if the output's format cannot store its columns or keys."""
    files = list(dict.fromkeys(file for split in plan.splits if not split.error for file in split.inputs))
    keeps = bool(spec.keep or spec.keep_all) and inputs.kind in TABLE_KINDS
    if not files or not (keeps or (spec.format == "delta" and inputs.keys)):
        return plan, ""
    is_settled = not keeps or (inputs.delta is not None and is_new)  # the sample has seen the table's types
    found = {} if is_settled else await _schemas(files, spec, source, inputs, layouts, failed)
    schemas = list(dict.fromkeys(schema for file in files for schema in found.get(file, ())))
    if not schemas and spec.format != "delta":
        return plan, ""
    is_text = bool(schemas) and inputs.kind not in ("", "parquet")
    inspector = source.inspectors.texts if is_text else source.inspectors.footers  # whichever runs already
    request = UniteKept(plan.manifest.types.kept, schemas, spec, is_new, inputs.keys)
    united = await inspector.inspect(request)
    if misfits := await _new_misfits(source, inputs, found, schemas, united.doubts, failed):
        united = await inspector.inspect(request := replace(request, misfits=misfits))
    if united.risks and (final := await _earlier_misfits(source, spec.output, plan.manifest, united.risks)):
        united = await inspector.inspect(replace(request, final=final))
    types = replace(plan.manifest.types, kept=united.kept)
    manifest = replace(plan.manifest, types=types, widenings=plan.manifest.widenings + united.converts)
    return plan._replace(manifest=manifest), united.note


async def _schemas(
    files: Sequence[Entry],
    spec: DatasetSpec,
    source: Source,
    inputs: Inputs,
    layouts: Mapping[str, Layout | str],
    failed: Container[str],
) -> Schemas:
    """Of the files that are opened already, of all that have failed, and of some others."""
    found = {file: layout.kept for file in files if isinstance(layout := layouts.get(file.name), Layout)}

    async def look(file: Entry) -> None:
        is_whole = inputs.kind != "csv"  # any row of JSON may have a new field, or the first value of one
        with suppress(InvalidArgument, ModelFailed):  # the file's own task reports it
            found[file] = (await source.layout(file, _piece(source, inputs, file), is_sample=not is_whole)).kept

    unopened = [file for file in files if file not in found]
    within = _within_budget(unopened, has_footers=inputs.kind == "parquet") if unopened else iter(())
    is_all_text = inputs.kind == "csv" and not spec.keep_all
    chosen = [*islice(within, TABLES if is_all_text else None), *(file for file in unopened if file.name in failed)]
    if inputs.delta is None:
        await for_each(dict.fromkeys(chosen), look, TABLES)
        return found
    for file in chosen[:TABLES]:  # all files of a table show the same columns
        if not any(found.values()):
            await look(file)
    return dict.fromkeys([*found, *chosen], next(filter(None, found.values()), []))


def _within_budget(files: Sequence[Entry], *, has_footers: bool) -> Iterator[Entry]:
    """The last file, which is usually the newest, and one more even if they are large."""
    spent = 0
    for at, file in enumerate(dict.fromkeys([files[-1], *spread(files, ()), *files])):
        spent += TAIL_BYTES if has_footers else max(TAIL_BYTES, file.size)
        if at > 1 and spent > BYTES:
            return
        yield file


def _piece(source: Source, inputs: Inputs, file: Entry) -> Piece:
    return source.piece([file], inputs.partitions[folder_of(file.name)])


async def _new_misfits(
    source: Source,
    inputs: Inputs,
    found: Schemas,
    schemas: Sequence[bytes],
    doubts: Mapping[int, Wanted],
    failed: Container[str],
) -> dict[int, list[str]]:
    """As in UniteKept. The schemas of text say themselves what its values need."""
    if not doubts or inputs.kind not in ("", "parquet"):
        return {}
    doubted, misfits, spent = {schemas[at]: at for at in doubts}, defaultdict[int, set[str]](set), 0

    async def check(pair: tuple[Entry, int]) -> None:
        nonlocal spent
        file, at = pair
        if misfits[at] == set(doubts[at].names):
            return
        piece = _piece(source, inputs, file)
        with suppress(InvalidArgument, ModelFailed):  # the file's own task reports it
            names = await _misfits(source, file, piece, doubts[at], reads_values=False)
            if names is None and (spent < VALUE_BYTES or file.name in failed):
                spent += file.size
                names = await _misfits(source, file, piece, doubts[at], reads_values=True)
            misfits[at].update(names or ())

    await for_each([(file, doubted[one]) for file in found for one in found[file] if one in doubted], check, TABLES)
    return {at: sorted(names) for at, names in misfits.items() if names}


async def _earlier_misfits(source: Source, output: str, manifest: Manifest, wanted: Wanted) -> list[str]:
    """The columns of which a finished part has a value that the new type would change."""
    finished = {one.name for part in manifest.parts for one in (part, part.before) if one and one.state == "done"}
    source, misfits = source._replace(folder=output, kind="parquet", delta=None), set[str]()

    async def check(part: Entry) -> None:
        if misfits == set(wanted.names):
            return
        piece = Piece("parquet", [(part.name, part.size)])
        if (names := await _misfits(source, part, piece, wanted, reads_values=False)) is None:
            names = await _misfits(source, part, piece, wanted, reads_values=True)
        misfits.update(names or ())

    await for_each([file for file in await source.store.list(output) if file.name in finished], check, TABLES)
    return sorted(misfits)


async def _misfits(
    source: Source, file: Entry, piece: Piece, wanted: Wanted, *, reads_values: bool
) -> list[str] | None:
    """The `wanted` columns of a Parquet file that do not fit. None: the footer does not tell."""
    keep = options.encode(options.Options(keep=wanted.names))
    source = source._replace(signature=_READER, options=keep, others=(), check_reference=None)
    piece = replace(piece, span=None if reads_values else Span(0, 0), partition=piece.partition | {_STAND_IN: 0})
    async with source.local_copy([file], piece) as (path, copied):
        request = Inspect(path, copied, _READER, keep, wanted=wanted.schema)
        return (await source.inspectors.footers.inspect(request)).misfits
