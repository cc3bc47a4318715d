"""Finds a run's options and types, in the last manifest or by a sample."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.ipc.control import Sample, Sampled
from idunno.jobs.datasets import manifest as manifests
from idunno.jobs.datasets.delta import ColumnHistory
from idunno.jobs.datasets.guard import changed_options
from idunno.jobs.datasets.inputs import Inputs, folder_of
from idunno.jobs.datasets.manifest import Manifest
from idunno.jobs.datasets.pieces import GROUPED, TABLE_KINDS, may_read
from idunno.jobs.datasets.planning import reuse_of
from idunno.jobs.datasets.reuse import Earlier
from idunno.jobs.datasets.sizing import RowCost
from idunno.jobs.store import Entry
from idunno.worker.datasets.run import Run
from idunno.worker.datasets.sample import RunSample, sample
from idunno.worker.datasets.source import Source
from idunno.worker.datasets.workers import model_name, warm_up, workers_of

GUESSED_WORKERS: Final = 8
"""So many workers start before a row's cost is known, or one for each table if those are more."""


class Draft(NamedTuple):
    """A run's manifest, still with the parts of the last run."""

    manifest: Manifest
    note: str  # of the sample
    is_new: bool  # no earlier part stays, so kept columns are free to change


async def draft_of(
    run: Run, source: Source, inputs: Inputs, last: Manifest | None, earlier: Earlier, run_sample: RunSample
) -> Draft:
    """Take the types from the last run if they still hold, or else from a sample."""
    spec, model, options, table = run.spec, model_name(run), options_of_run(run, inputs, last), inputs.delta
    due = await _without_history(run, inputs, last, earlier)
    if last is not None and not spec.all and (last.model, last.options) == (model, options) and last.is_fixed:
        types, cost, note = last.types, last.cost, ""
        is_fixed = True
        lacks_header = types.has_header is None and inputs.kind == "csv"
        if inputs.files and (lacks_header or (types.outline and not last.is_as_pandas)):
            sampled, _ = await _sample(run, source, inputs, last, run_sample)
            changed = {name for name, _ in sampled.types.outline ^ types.outline}
            if changed - (inputs.keys.keys() - set(inputs.padded)):  # the model got other cells, so all is scored again
                types = replace(sampled.types, kept=types.kept)
            types = replace(types, has_header=sampled.types.has_header)
    elif last is not None and not due.files:  # nothing is new, or a Delta table has lost all its rows
        types, cost, note = last.types, last.cost, ""
        is_fixed = False
    else:
        sampled, cost = await _sample(run, source, due, last, run_sample)
        types, note = sampled.types, sampled.note
        is_fixed = False
    first_kept, is_new = types.kept, True
    parts_stay = is_fixed or (
        manifests.has_parts(earlier.output) and not spec.all and (spec.keep_history or _leaves_parts(run, last))
    )
    if last is not None and parts_stay and not changed_options(last.options, options):
        types, first_kept, is_new = types.after(last.types), last.first_kept or last.types.kept, False
    manifest = Manifest(
        input=spec.input.removesuffix("/"),
        job=run.record.job,
        plan=run.runs.rng.randbytes(8).hex(),
        model=model,
        options=options,
        types=types,
        is_fixed=is_fixed,
        is_as_pandas=True,
        first_kept=first_kept,
        cost=cost,
        delta_columns=_delta_columns(inputs, last),
        delta_table=table.table if table else "",
        input_bundles=list(table.bundles) if table else [],
        pulled_in=list(table.pulled_in) if table else [],
    )
    return Draft(manifests.continuing(manifest, last) if last else manifest, note, is_new)


def _leaves_parts(run: Run, last: Manifest | None) -> bool:
    names = (file.name for part in (last.parts if last else ()) for file in part.inputs)
    return bool(run.spec.where or (run.spec.selection_options and not all(map(run.selection.takes, names))))


def _delta_columns(inputs: Inputs, last: Manifest | None) -> ColumnHistory | None:
    if inputs.delta is None:
        return None
    return ((last.delta_columns if last else None) or ColumnHistory()).after(inputs.delta.columns)


def options_of_run(run: Run, inputs: Inputs, last: Manifest | None) -> dict[str, Any]:
    options = manifests.options_of_parts(run.spec, inputs.kind, (f"{key}: {kind}" for key, kind in inputs.keys.items()))
    if last is not None and "drop" not in last.options and options.get("drop") == []:
        # The last run hid the kept columns, as 0.8.0 did. Its results hold if no model reads them.
        readers = filter(None, run.readers) if inputs.kind in TABLE_KINDS and not run.spec.column else ()
        if not any(may_read(signature, run.spec.keep) for signature in readers):
            del options["drop"]
    columns = _delta_columns(inputs, last)
    return options if columns is None else options | {"delta_columns": columns.epoch}


async def _without_history(run: Run, inputs: Inputs, last: Manifest | None, earlier: Earlier) -> Inputs:
    """The inputs to sample. A new version need not be able to read what `--keep-history` leaves."""
    if last is None or not run.spec.keep_history:
        return inputs
    due = await to_score(run, inputs, last, earlier)
    return inputs._replace(files=[file for file in due if folder_of(file.name) not in inputs.misfits])


async def to_score(run: Run, inputs: Inputs, last: Manifest, earlier: Earlier) -> list[Entry]:
    """The files without results, if the last run's model and options still hold."""
    manifest = replace(last, pulled_in=list(inputs.delta.pulled_in) if inputs.delta else [])
    return await run.runs.offload(lambda: reuse_of(run.spec, inputs, manifest, earlier).to_score())


def failed_inputs(last: Manifest | None) -> set[str]:
    return {part.inputs[0].name for part in last.parts if part.error} if last else set()


async def _sample(
    run: Run, source: Source, inputs: Inputs, last: Manifest | None, run_sample: RunSample
) -> tuple[Sampled, RowCost]:
    """Sample the input while workers start. The others do so once some of it was copied."""
    if not inputs.files:
        raise InvalidArgument(f"{inputs.note}, and a first run needs some to find the types of its results")
    inputs = inputs._replace(files=[file for file in inputs.files if folder_of(file.name) not in inputs.misfits])
    files, guess = len(inputs.files), min(GUESSED_WORKERS, len(workers_of(run)))

    async def run_beside_starts(request: Sample) -> Sampled:
        warm_up(run, inputs, min(files, guess) if inputs.kind in GROUPED else max(files, guess))
        keys = tuple(next(iter(inputs.partitions.values())))
        return await run_sample(replace(request, keys=keys))

    warm_up(run, inputs, 1)
    return await sample(source, inputs, run.spec, failed_inputs(last), run_beside_starts)
