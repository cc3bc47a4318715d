"""What a run finds before it plans: its inputs, and what earlier runs have left."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from idunno.base.errors import InvalidArgument
from idunno.base.text import join_notes
from idunno.formats.detection import ZSTD_SUFFIXES
from idunno.formats.table_parts import DELTA_ADVICE
from idunno.jobs.datasets import keys
from idunno.jobs.datasets import manifest as manifests
from idunno.jobs.datasets.delta import has_log
from idunno.jobs.datasets.inputs import Inputs, select_inputs
from idunno.jobs.datasets.manifest import MANIFEST, Manifest
from idunno.jobs.datasets.pieces import WITHOUT_COLUMNS
from idunno.jobs.store import Entry
from idunno.worker.datasets.delta import delta_inputs
from idunno.worker.datasets.output import delta_table_above
from idunno.worker.datasets.run import Run
from idunno.worker.datasets.source import list_input


async def find_inputs(run: Run) -> Inputs:
    """The selected files of the input. Raises InvalidArgument if the options do not fit them."""
    spec, offload = run.spec, run.runs.offload
    listing = await list_input(run.store, spec.input, run.scratch)
    if has_log(listing.files):
        inputs = await delta_inputs(run, listing)
    else:
        inputs = await offload(
            lambda: select_inputs(listing, run.signature, run.selection, has_media_column=run.has_media_column)
        )
        if inputs.kind == "parquet" and (table := await delta_table_above(run.store, spec.input)):
            warning = f"the input is inside the Delta table {table}, and may hold deleted rows: {DELTA_ADVICE}"
            inputs = inputs._replace(note=join_notes(inputs.note, warning))
    has_zstd = inputs.kind in ("csv", "jsonl") and any(file.name.endswith(ZSTD_SUFFIXES) for file in inputs.files)
    if run.has_media_column or inputs.kind == "shards" or has_zstd:
        run.require_version(8, "a dataset of shards or zstd files, or with a column of media,")
    if inputs.kind in WITHOUT_COLUMNS and (spec.column or spec.names or set(spec.keep) - {"file", *inputs.keys}):
        raise InvalidArgument(
            "each file of this input is one row, which has no columns: leave out --keep, --column and --names, or "
            "give --column with a table that holds or names the files"
        )
    return inputs


async def last_manifest(run: Run, output: Mapping[str, Entry]) -> Manifest | None:
    """With what a run that never committed has done. Raises InvalidArgument unless the folder is
    empty, or the output of this input."""
    folder, offload = run.spec.output, run.runs.offload
    if MANIFEST not in output:
        if has_log(output.values()):
            raise InvalidArgument(f"{folder} is a Delta table that no dataset job has made: choose an empty folder")
        manifests.check_owns(None, folder, output.values())
        await run.output.check_not_nested()
        return None
    content = await run.output.read(output[MANIFEST])
    last = await offload(lambda: manifests.decode(content, folder))
    if last.input != run.spec.input.removesuffix("/"):
        raise InvalidArgument(f"{folder} has the results of another input, {last.input[:200]}: choose another output")
    if last.is_delta != (run.spec.format == "delta"):
        found = "is a Delta table: add --format delta" if last.is_delta else "has plain files: leave out --format delta"
        raise InvalidArgument(f"{folder} {found}, or choose another output")
    await offload(lambda: manifests.check_owns(last, folder, output.values()))
    record, outcomes, notes = run.runs.coordinator.machine.ledger.find(last.job), None, None
    if last.plan and record is not None and record.dataset is not None and record.dataset.output == folder:
        if record.discarded:
            return await offload(lambda: manifests.all_pending(last))
        if record.dataset.plan == last.plan:
            outcomes, notes = await run.runs.outcomes(record), record.dataset.notes
    return await offload(lambda: manifests.with_outcomes(last, outcomes or {}, notes))


async def settle_keys(
    run: Run, inputs: Inputs, last: Manifest | None, output: Mapping[str, Entry]
) -> tuple[Inputs, Manifest | None]:
    """The inputs with typed keys, and the manifest in which parts of misread keys are pending."""
    fixed = last.options if last and manifests.has_parts(output) else {}
    rules = keys.KeyRules(run.spec, fixed, keys.named_columns(run.spec, run.readers), run.is_upgraded)
    if last is not None and last.first_kept is None:
        last = await run.runs.offload(partial(keys.with_null_folders_pending, last, rules))
    return await run.runs.offload(partial(keys.with_key_types, inputs, rules)), last
