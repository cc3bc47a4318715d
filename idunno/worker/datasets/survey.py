"""What a run finds before it plans: its inputs, and what earlier runs have left."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.formats.table_parts import DELTA_ADVICE
from idunno.jobs.datasets import keys
from idunno.jobs.datasets import manifest as manifests
from idunno.jobs.datasets.copied_inputs import probably_copied, with_restored_inputs
from idunno.jobs.datasets.delta import has_log
from idunno.jobs.datasets.inputs import Inputs, Listing, fixed_kind, select_inputs
from idunno.jobs.datasets.manifest import MANIFEST, SUCCESS, Manifest
from idunno.jobs.datasets.pieces import WITHOUT_COLUMNS
from idunno.jobs.datasets.table_history import is_copy_of
from idunno.jobs.datasets.unfinished import rolled_back
from idunno.jobs.store import Entry
from idunno.worker.datasets.delta_input import InputTable, input_table, inputs_of
from idunno.worker.datasets.delta_output import OutputTable, as_in, output_table
from idunno.worker.datasets.earlier import with_copies_recognised
from idunno.worker.datasets.output import delta_table_above
from idunno.worker.datasets.run import Run
from idunno.worker.datasets.source import list_input
from idunno.worker.datasets.workers import model_name


class Survey(NamedTuple):
    """The input and the output of a run."""

    inputs: Inputs
    input_table: InputTable | None
    last: Manifest | None  # as the output is now
    output: dict[str, Entry]
    output_table: OutputTable | None
    has_succeeded: bool  # the last run
    is_settled: bool  # and its manifest is still true


async def survey(run: Run) -> Survey:
    """Raises InvalidArgument unless the options fit the input, and the output is empty or that of
    this input."""
    offload, listing = run.runs.offload, await list_input(run.store, run.spec.input, run.scratch)
    output = await run.output.files()
    stored = last = await _last_manifest(run, output)
    has_succeeded = SUCCESS in output and last is not None and not last.plan
    written = await output_table(run, last, output) if run.spec.format == "delta" else None
    if last is not None:
        last = await offload(partial(as_in, written, last)) if written else last
        last = await with_copies_recognised(run, last, output)
        last = await offload(partial(rolled_back, last, run.spec, output, written.parts if written else None))
    table = None
    if has_log(listing.files):
        table = await input_table(run, listing, last, last.pulled_in if last and not has_succeeded else ())
    elif last is not None:
        last = await offload(partial(with_restored_inputs, last, listing.files))
    inputs = await (inputs_of(run, table) if table else _plain_inputs(run, listing, last))
    _check_options(run, inputs)
    if last is not None:
        await offload(partial(_check_same_input, run, last, inputs))
    is_settled = has_succeeded and await offload(lambda: last == stored and _is_published(last, written))
    inputs, last = await _settle_keys(run, inputs, last, output)
    return Survey(inputs, table, last, output, written, has_succeeded, is_settled)


async def select_plain(run: Run, listing: Listing, manifest: Manifest | None) -> Inputs:
    """The inputs among files without a log. Raises InvalidArgument."""
    select = partial(select_inputs, listing, run.signature, run.selection, has_media_column=run.has_media_column)
    return await run.runs.offload(lambda: select(fixed=fixed_kind(manifest, run.spec)))


async def _plain_inputs(run: Run, listing: Listing, last: Manifest | None) -> Inputs:
    inputs = await select_plain(run, listing, last)
    if last is not None and run.spec.keep_history:
        copied = await run.runs.offload(partial(probably_copied, last, model_name(run), listing.files))
        inputs = inputs._replace(copied=copied)
    if inputs.kind == "parquet" and (table := await delta_table_above(run.store, run.spec.input)):
        raise InvalidArgument(f"the input is inside the Delta table {table}, and may hold deleted rows: {DELTA_ADVICE}")
    return inputs


def _is_published(last: Manifest | None, table: OutputTable | None) -> bool:
    done = {part.name for part in last.parts if part.state == "done"} if last else set()
    return table is None or (table.is_as_left and table.parts == done)


def _check_same_input(run: Run, last: Manifest, inputs: Inputs) -> None:
    is_copy = inputs.delta is not None and is_copy_of(last, inputs.delta.table, inputs.listed)
    if last.input != run.spec.input.removesuffix("/") and not is_copy:
        raise InvalidArgument(
            f"{run.spec.output} has the results of another input, {last.input[:200]}: choose another output"
        )


def _check_options(run: Run, inputs: Inputs) -> None:
    spec = run.spec
    if inputs.kind in WITHOUT_COLUMNS and (spec.column or spec.names or set(spec.keep) - {"file", *inputs.keys}):
        raise InvalidArgument(
            "each file of this input is one row, which has no columns: leave out --keep, --column and --names, or "
            "give --column with a table that holds or names the files"
        )
    if spec.check_paths and not inputs.has_media:
        raise InvalidArgument("--check-paths is for a --column of images or recordings: give one, or leave it out")


async def _last_manifest(run: Run, output: Mapping[str, Entry]) -> Manifest | None:
    """With what a run that never committed has done. Raises InvalidArgument unless the folder is
    empty, or an output."""
    folder, offload = run.spec.output, run.runs.offload
    if MANIFEST not in output:
        if has_log(output.values()):
            raise InvalidArgument(f"{folder} is a Delta table that no dataset job has made: choose an empty folder")
        manifests.check_owns(None, folder, output.values())
        await run.output.check_not_nested()
        return None
    content = await run.output.read(output[MANIFEST])
    last = await offload(lambda: manifests.decode(content, folder))
    if last.is_delta != (run.spec.format == "delta"):
        found = "is a Delta table: add --format delta" if last.is_delta else "has plain files: leave out --format delta"
        raise InvalidArgument(f"{folder} {found}, or choose another output")
    await offload(lambda: manifests.check_owns(last, folder, output.values()))
    record, outcomes, notes = run.runs.coordinator.machine.ledger.find(last.job), None, None
    if last.plan and record is not None and record.dataset is not None and record.dataset.output == folder:
        is_own_cluster = record.dataset.cluster == run.dataset.cluster  # else the old one may still write its parts
        if record.discarded and is_own_cluster:
            return await offload(lambda: manifests.all_pending(last))
        if record.dataset.plan == last.plan and is_own_cluster:
            outcomes, notes = await run.runs.outcomes(record), record.dataset.notes
    return await offload(lambda: manifests.with_outcomes(last, outcomes or {}, notes))


async def _settle_keys(
    run: Run, inputs: Inputs, last: Manifest | None, output: Mapping[str, Entry]
) -> tuple[Inputs, Manifest | None]:
    """The inputs with typed keys, and the manifest in which parts of misread keys are pending."""
    fixed = last.options if last and manifests.has_parts(output) else {}
    rules = keys.KeyRules(run.spec, fixed, keys.named_columns(run.spec, run.readers))
    if last is not None and last.first_kept is None:
        last = await run.runs.offload(partial(keys.with_null_folders_pending, last, rules))
    return await run.runs.offload(partial(keys.with_key_types, inputs, rules)), last
