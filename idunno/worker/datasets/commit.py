"""The last task of a run."""

from __future__ import annotations

import zlib
from collections.abc import Mapping, Set

import msgspec
from msgspec.structs import replace

from idunno.base.errors import Conflict, InvalidArgument
from idunno.coordinator.state_machine.schema.dataset_commands import CommitDataset
from idunno.coordinator.state_machine.schema.names import manifest_file
from idunno.jobs.datasets import manifest as manifests
from idunno.jobs.datasets import outcome
from idunno.jobs.datasets.delta import has_log
from idunno.jobs.datasets.manifest import MANIFEST, SUCCESS, Manifest
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.spec import DatasetReport
from idunno.jobs.store import Entry
from idunno.worker.datasets.delta_output import check_unchanged, output_table, publish
from idunno.worker.datasets.run import Run
from idunno.worker.datasets.source import list_input
from idunno.worker.datasets.survey import select_plain
from idunno.worker.storage import stored_files


async def commit_run(run: Run) -> CommitDataset:
    offload, job = run.runs.offload, run.record.job
    dataset = (await run.runs.confirm(run.lease)).dataset  # so that this node has the outcome of every split
    assert dataset is not None
    outcomes, output = await run.runs.outcomes(run.record), await _settled_output(run)
    planned = await _planned_manifest(run)
    manifest = await offload(
        lambda: outcome.verified(manifests.with_outcomes(planned, outcomes, dataset.notes), output)
    )
    failed, deleted = await offload(lambda: outcome.failed_files(manifest)), list[str]()
    error = f"{len(failed):,} of the input's files failed: `idunno results {job}` names them" if failed else ""
    error = error or await offload(lambda: outcome.excess_errors(manifest, run.spec))
    try:
        await offload(lambda: manifests.check_owns(manifest, run.spec.output, output.values()))
        if manifest.is_delta:
            manifest, deleted = await _commit_table(run, manifest, output, has_failed=bool(error))
        else:
            manifest, deleted = await _delete_obsolete(run, manifest, output, failed.keys(), has_failed=bool(error))
    except InvalidArgument as refusal:
        error = error or str(refusal)
    if error and SUCCESS in output:  # of an earlier attempt, or of a worker that was frozen
        await run.output.delete([output[SUCCESS]])
    content = await offload(lambda: manifests.encode(replace(manifest, plan="")))
    written = await run.output.write(MANIFEST, content, output[MANIFEST])
    if not error:
        marker = await run.output.write(SUCCESS, b"", output.get(SUCCESS))
        if (now := await run.output.stat(MANIFEST)) != written and not await _is_own(run, now):
            await run.output.withdraw(marker)
            raise Conflict(f"another run has begun to write {run.spec.output}")
    report = outcome.report_of(msgspec.json.decode(run.dataset.report, type=DatasetReport), failed, deleted)
    report = await offload(lambda: outcome.with_notes(report, manifest))
    return CommitDataset(job, run.node, run.lease.task, msgspec.json.encode(report), error)


async def check_gone(run: Run, manifest: Manifest, names: Set[str]) -> None:
    """Raises InvalidArgument unless a second listing has inputs, but none of these."""
    if not names:
        return
    listing = await list_input(run.store, run.spec.input, run.scratch)
    if has_log(listing.files):  # a snapshot, unlike a listing, is never incomplete
        return
    inputs = await select_plain(run, listing, manifest)
    if (back := next((file.name for file in inputs.files if file.name in names), None)) is not None:
        raise InvalidArgument(f"{back} was missing from the input, and is back: nothing was deleted; run again")


async def _settled_output(run: Run) -> dict[str, Entry]:
    """Its files, once no staged one can be published any more."""
    output = await _own_output(run)
    if staged := manifests.staged_files(output.values()):
        await run.output.delete(staged)
        return await _own_output(run)
    return output


async def _own_output(run: Run) -> dict[str, Entry]:
    output = await run.output.files()
    if not await _is_own(run, output.get(MANIFEST)):
        raise Conflict(
            f"{run.spec.output}{MANIFEST} was deleted or replaced during the run: is the folder mounted, and "
            "does another cluster write it?"
        )
    return output


async def _is_own(run: Run, manifest: Entry | None) -> bool:
    return manifest is not None and await run.output.begins_with(manifest, manifests.first_bytes(run.record.job))


async def _planned_manifest(run: Run) -> Manifest:
    content, _ = await stored_files.read(run.runs.files, manifest_file(run.record.job, run.dataset.plan))
    return await run.runs.offload(lambda: manifests.decode(zlib.decompress(content), run.spec.output))


async def _delete_obsolete(
    run: Run, manifest: Manifest, output: Mapping[str, Entry], failed: Set[str], *, has_failed: bool
) -> tuple[Manifest, list[str]]:
    """After a failure, only what would leave the rows of a scored file there twice."""
    selection = Selection(run.spec, manifest.pulled_in)
    obsolete = outcome.obsolete_parts(manifest, selection, delete=run.spec.delete and not has_failed)
    obsolete = [part for part in obsolete if failed.isdisjoint(file.name for file in part.inputs)]
    await check_gone(run, manifest, {file.name for part in obsolete if part.is_orphan for file in part.inputs})
    files = [output[name] for name in (*manifest.removed, *(part.name for part in obsolete)) if name in output]
    await run.output.delete(files)
    return outcome.without(manifest, obsolete), [file.name for file in files]


async def _commit_table(
    run: Run, manifest: Manifest, output: Mapping[str, Entry], *, has_failed: bool
) -> tuple[Manifest, list[str]]:
    """A failed run commits nothing. No file is deleted: readers of older versions need them."""
    selection = Selection(run.spec, manifest.pulled_in)
    obsolete = outcome.obsolete_parts(manifest, selection, delete=run.spec.delete and not has_failed)
    obsolete = [part for part in obsolete if not (has_failed and part.version)]
    there = output.keys() | manifest.compacted
    deleted = [part.name for part in obsolete if part.name in there]
    bundles, restored_to = manifest.output_bundles, manifest.restored_to
    if not has_failed:
        await check_gone(run, manifest, {file.name for part in obsolete if part.is_orphan for file in part.inputs})
        table = await output_table(run, manifest, output)
        check_unchanged(run, table, manifest, "run again")
        names = {part.name for part in obsolete}
        staying = replace(manifest, parts=[part for part in manifest.parts if part.name not in names])
        bundles, restored_to = await publish(run, table, staying, output), None
    manifest = outcome.retiring(outcome.without(manifest, obsolete), obsolete)
    return replace(outcome.with_bundles(manifest, bundles), removed=[], restored_to=restored_to), deleted
