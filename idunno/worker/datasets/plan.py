"""The first task of a run."""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import IdunnoError, InvalidArgument, RowsInteract
from idunno.base.tasks import for_each
from idunno.base.text import NOTE_CHARACTERS_MAX, join_notes, one_line
from idunno.coordinator.state_machine.schema.dataset_commands import PlanDataset
from idunno.coordinator.state_machine.schema.names import manifest_file, splits_file
from idunno.coordinator.state_machine.schema.records import Attempt
from idunno.coordinator.state_machine.state.attempts import are_used_up
from idunno.jobs.datasets import manifest as manifests
from idunno.jobs.datasets import outcome
from idunno.jobs.datasets.guard import ELSEWHERE, Guard
from idunno.jobs.datasets.inputs import Inputs, folder_of
from idunno.jobs.datasets.manifest import MANIFEST, SUCCESS, Manifest
from idunno.jobs.datasets.notes import cause_of
from idunno.jobs.datasets.pieces import INTERACTING, Layout
from idunno.jobs.datasets.planning import Planner, RunPlan
from idunno.jobs.datasets.reuse import Earlier
from idunno.jobs.datasets.spec import DatasetNote
from idunno.jobs.datasets.stored_plan import StoredPlan, pages_of
from idunno.jobs.store import Entry
from idunno.models.columns import listed
from idunno.worker.datasets.commit import check_gone
from idunno.worker.datasets.conditions import overwrite_warning
from idunno.worker.datasets.delta_input import bundles_of, inputs_of, unreadable
from idunno.worker.datasets.delta_output import check_unchanged
from idunno.worker.datasets.draft import Draft, draft_of, failed_inputs, options_of_run, to_score
from idunno.worker.datasets.earlier import stale_parts
from idunno.worker.datasets.kept_columns import with_kept_columns
from idunno.worker.datasets.run import Run
from idunno.worker.datasets.sample import RunSample
from idunno.worker.datasets.source import Source
from idunno.worker.datasets.survey import Survey, survey
from idunno.worker.datasets.workers import capacity_of, model_name, warm_up
from idunno.worker.storage import stored_files

OPENED_AT_ONCE: Final = 4
RECEIPT_BYTES: Final = 512
"""The commit adds less than this to the record of a part."""


async def plan_run(run: Run, run_sample: RunSample) -> PlanDataset:
    """Decide what the run scores and deletes, and store that unless it is a dry run."""
    spec, offload, found = run.spec, run.runs.offload, await survey(run)
    last, output = found.last, found.output
    earlier, unchecked = await _earlier(run, found)
    inputs = await _without_spent_bundles(run, found, earlier)
    if run.needs_one_file and len(inputs.files) > 1:
        raise RowsInteract(INTERACTING)
    guard = await offload(lambda: Guard(spec, inputs, last, model_name(run))) if last else None
    if (table := found.output_table) is not None:
        advice = ELSEWHERE  # undoing the change would lose the rows that it has added
        if guard and not (table.is_as_left or table.has_foreign_rows):
            advice = f"RESTORE the version that the last run has left, or {await offload(guard.advice)}"
        check_unchanged(run, table, last, advice)
    source = run.source(inputs.folder, inputs.kind, inputs.delta, inputs.padded)
    draft = await draft_of(run, source, inputs, last, earlier, run_sample)
    untouched = await offload(lambda: guard.check_fit(draft.manifest)) if guard else ""
    plan, planner, grown = await _plan(run, source, inputs, draft, earlier)
    replaced = await offload(lambda: guard.check_losses(plan.manifest, earlier)) if guard else ""
    own_notes = await _warnings(run)
    plan = plan._replace(report=replace(plan.report, notes=own_notes))
    # The ledger cuts a long note, so what concerns earlier results comes first.
    notes = (replaced, _pulled_in_note(plan.manifest), unchecked, inputs.note, grown, untouched, draft.note)
    note = join_notes(*(one.text for one in own_notes), *notes)
    done = PlanDataset(run.record.job, run.node, "", note=note, report=msgspec.json.encode(plan.report))
    if spec.dry_run:
        return done
    staged = await offload(lambda: manifests.staged_files(output.values()))
    has_work = plan.splits or plan.report.deleted or plan.report.failed or staged or _knows_more(plan.manifest, last)
    if found.is_settled and not has_work:
        report = await offload(lambda: outcome.with_notes(plan.report, plan.manifest))
        return replace(done, report=msgspec.json.encode(report))
    # A run that only tidies up repeats the last one's notes, but must not judge its errors again.
    has_errors = any(part.is_recent and part.row_errors for part in plan.manifest.parts)
    if last is not None and found.has_succeeded and (plan.report.scored or plan.report.failed or has_errors):
        plan = plan._replace(manifest=await offload(lambda: manifests.none_recent(plan.manifest, last)))
    await check_gone(run, plan.manifest, planner.dropped)
    await run.output.delete([*staged, *filter(None, [output.get(SUCCESS)])])
    await _store(run, inputs, plan, output.get(MANIFEST))
    rows = sum(split.rows for split in plan.splits)
    return replace(done, plan=plan.manifest.plan, splits=len(plan.splits), files=plan.report.scored, rows=rows)


async def _earlier(run: Run, found: Survey) -> tuple[Earlier, str]:
    """What is there of the last run's parts, and a note."""
    inputs, last = found.inputs, found.last
    earlier = Earlier(found.output, last.compacted if last else ())
    if last is None or not run.spec.check_paths or run.spec.all:
        return earlier, ""
    source = run.source(inputs.folder, inputs.kind, inputs.delta, inputs.padded)
    stale, note = await stale_parts(run, source, inputs, last, model_name(run))
    return earlier._replace(stale=stale), note


async def _without_spent_bundles(run: Run, found: Survey, earlier: Earlier) -> Inputs:
    """The inputs, with compacted files in place of their sources if all must be scored again, or
    one that VACUUM has deleted. That may in turn break up a compacted file of the output."""
    inputs, table, last = found.inputs, found.input_table, found.last
    while table is not None and last is not None and table.traced.bundles:
        options = options_of_run(run, inputs, last)
        is_same_recipe = last.is_fixed and last.model == model_name(run) and last.options == options
        if run.spec.all or not (is_same_recipe or run.spec.keep_history):
            names = [file.name for file in inputs.files]
        else:
            names = unreadable(inputs, await to_score(run, inputs, last, earlier))
        if not (spent := await run.runs.offload(partial(bundles_of, inputs, names))):
            break
        inputs = await inputs_of(run, table := table.without(spent))
    return inputs


async def _plan(
    run: Run, source: Source, inputs: Inputs, draft: Draft, earlier: Earlier
) -> tuple[RunPlan, Planner, str]:
    """The plan, its planner, and a note on the kept columns."""
    spec, offload, capacity, manifest = run.spec, run.runs.offload, capacity_of(run), draft.manifest
    planner = await offload(lambda: Planner(spec, inputs, manifest, earlier, capacity))
    warm_up(run, inputs, planner.expected_splits)
    layouts = await _layouts(run, source, inputs, planner.to_divide)
    plan = await offload(partial(planner.plan, layouts))
    plan, note = await with_kept_columns(
        plan, spec, source, inputs, layouts, failed_inputs(manifest), is_new=draft.is_new
    )
    if plan.manifest.widenings != manifest.widenings:  # the earlier parts need the new types too
        manifest = replace(manifest, types=plan.manifest.types, widenings=plan.manifest.widenings)
        planner = await offload(partial(Planner, spec, inputs, manifest, earlier, capacity))
        plan = await offload(partial(planner.plan, layouts))
    return plan, planner, note


async def _warnings(run: Run) -> list[DatasetNote]:
    """Those that no split reports."""
    if run.spec.format != "delta" or run.spec.dry_run or not (text := await overwrite_warning(run)):
        return []
    text = one_line(text, characters_max=NOTE_CHARACTERS_MAX)
    return [DatasetNote(cause=cause_of(text), text=text, is_warning=True, files=1, examples=[run.spec.output])]


def _pulled_in_note(manifest: Manifest) -> str:
    folders = listed(manifest.pulled_in)
    return f"the run also covers {folders}, from where rows may have moved into --where" if manifest.pulled_in else ""


def _knows_more(manifest: Manifest, last: Manifest | None) -> bool:
    """Whether the manifest must be written for what the input's log will not tell for ever."""
    return last is None or (manifest.input, manifest.input_bundles) != (last.input, last.input_bundles)


async def _layouts(run: Run, source: Source, inputs: Inputs, files: Sequence[Entry]) -> dict[str, Layout | str]:
    """A file that cannot be read gets its error, so that the others go on."""
    layouts: dict[str, Layout | str] = {}
    transient: list[IdunnoError] = []
    is_last_attempt = are_used_up([*run.record.plan_attempts, Attempt(run.node, "")], run.record)

    async def work(file: Entry) -> None:
        if not transient:
            try:
                layouts[file.name] = await source.layout(
                    file, source.piece([file], inputs.partitions[folder_of(file.name)])
                )
            except IdunnoError as error:
                layouts[file.name] = str(error)
                if not isinstance(error, InvalidArgument) and not is_last_attempt:
                    transient.append(error)

    await for_each(files, work, OPENED_AT_ONCE)
    if transient:
        raise transient[0]
    return layouts


async def _store(run: Run, inputs: Inputs, plan: RunPlan, replaces: Entry | None) -> None:
    """Write the manifest into the output, and the plan into SDFS."""
    manifest, offload, files = plan.manifest, run.runs.offload, run.runs.files
    content = await offload(lambda: manifests.encode(manifest))
    growing = sum(part.state == "pending" and part.before is None for part in manifest.parts)
    if len(content) + RECEIPT_BYTES * growing > manifests.BYTES_MAX:
        raise InvalidArgument(
            "the names of the input's files are too many for one manifest: score its folders one by one"
        )
    await run.output.write(MANIFEST, content, replaces)
    pages = await offload(lambda: pages_of(plan.splits))
    stored = StoredPlan(inputs.folder, inputs.kind, manifest.types, manifest.cost.seconds, pages, padded=inputs.padded)
    if inputs.delta is not None:
        stored = replace(stored, delta_schema=inputs.delta.schema)
    await stored_files.write(files, splits_file(manifest.job, manifest.plan), msgspec.msgpack.encode(stored))
    await stored_files.write(
        files, manifest_file(manifest.job, manifest.plan), await offload(lambda: zlib.compress(content, 1))
    )
