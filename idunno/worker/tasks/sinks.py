"""The part of a task that writes its output, and makes the report for the scheduler."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from idunno.base.disk import Buffer, opened
from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.base.latency import Timing
from idunno.base.text import one_line
from idunno.base.times import slow_link_s
from idunno.coordinator.state_machine.schema.dataset_commands import CompleteSplit
from idunno.coordinator.state_machine.schema.names import output_name
from idunno.coordinator.state_machine.schema.records import SMALL_BYTES_MAX, Receipt
from idunno.ipc.control import TaskResult
from idunno.jobs.datasets.notes import Note, Notes, has_room
from idunno.jobs.datasets.reuse import EMPTIED
from idunno.jobs.datasets.stored_plan import Split
from idunno.scheduler.core.common.messages import DATASET_TASK_DONE, TASK_DONE, DatasetTaskDone, TaskDone
from idunno.sdfs.client.file_client import Uploaded, source_of
from idunno.sdfs.client.upload import Source
from idunno.worker.datasets.commit import commit_run
from idunno.worker.datasets.copies import carry_over
from idunno.worker.datasets.run import Run
from idunno.worker.storage.stored_files import STORE_S
from idunno.worker.tasks.session import InputFile
from idunno.worker.tasks.state import Report, TaskState

FILE_ERROR_CHARACTERS_MAX: Final = 300
"""A receipt may have one for each file of a group."""


class StoredBlocks:
    """An output in the store. The report carries one of at most SMALL_BYTES_MAX. A larger one
    is stored under an open put, whose id depends only on the attempt. The scheduler commits the put
    together with the task, and the leader aborts a put that nobody commits."""

    def __init__(self, state: TaskState) -> None:
        self._state = state

    async def write(self, result: TaskResult, file: InputFile) -> Report:
        state, lease, context = self._state, self._state.lease, self._state.context
        put, blocks, body, size = "", [], result.content, result.size
        state.has_file = len(body) < size
        if size > SMALL_BYTES_MAX:
            async with context.stores:
                uploaded = await (self._upload_file(size) if state.has_file else self._upload(source_of(body), size))
            put, blocks, body = uploaded.put, list(uploaded.blocks), b""
        elif state.has_file:
            body = await context.disk.read_all(state.out_path, bytes_max=SMALL_BYTES_MAX)
        done = TaskDone(context.me, lease.job, lease.task, put, size, blocks, result.done, result.errors, result.timing)
        return TASK_DONE, replace(done, stage_bytes=state.stage_bytes), body

    async def _upload_file(self, size: int) -> Uploaded:
        offset = 0

        async def source(length: int) -> Buffer:
            nonlocal offset
            piece = await file.read(offset, length)
            offset += len(piece)
            return piece

        async with opened(self._state.context.disk, self._state.out_path) as file:
            return await self._upload(source, size)

    async def _upload(self, source: Source, size: int) -> Uploaded:
        lease, context = self._state.lease, self._state.context
        return await context.files.upload(
            source,
            output_name(lease.job, lease.task),
            size=size,
            timeout_s=STORE_S + slow_link_s(size),
            system=True,
            put=f"{lease.job[:64]}-{lease.task}-{lease.attempt}-{context.me}-{context.boot}",
        )


class DatasetParts:
    """The output folder of a dataset job, which gets a part for each split."""

    def __init__(self, state: TaskState, run: Run) -> None:
        self._state, self._run = state, run

    async def write(self, result: TaskResult, file: InputFile) -> Report:
        """Publish the results of the split in `file`."""
        run, path = self._run, self._state.out_path
        plan, split = await run.split()
        if split.had_rows and not result.done + result.errors:
            raise InvalidArgument(EMPTIED)
        if not result.size:  # JSON Lines without a row
            await run.scratch.clear(path)
        notes = Notes()
        notes.extend(result.notes)
        errors = (await carry_over(run, split.carry, plan.types, path)).errors if split.carry else result.errors
        if errors < result.errors:
            notes.add(f"{result.errors - errors} rows would fail now, and keep their earlier results")
        referenced = file.split.piece.referenced if file.split else None
        receipt = Receipt(
            "",
            result.done + result.errors,
            errors,
            notes.counts,
            referenced=referenced.versions if referenced else "",
            file_rows=_file_rows(split, result),
        )
        known = run.dataset.notes
        new = {cause: one for cause, one in notes.first.items() if cause not in known and has_room(known.values(), one)}
        return await self._publish(split, receipt, result.timing, new)

    async def copy(self) -> Report:
        """Publish a part that only takes rows of an earlier one."""
        plan, split = await self._run.split()
        assert split.carry is not None
        self._state.compute_without_slot()
        result = await carry_over(self._run, split.carry, plan.types, self._state.out_path)
        return await self._publish(split, Receipt("", copied_errors=result.errors), Timing(), {})

    async def _publish(self, split: Split, receipt: Receipt, timing: Timing, notes: dict[str, Note]) -> Report:
        run, path, is_delta = self._run, self._state.out_path, self._run.spec.format == "delta"
        digest = "" if is_delta else await run.scratch.digest(path)
        version = await run.output.write_part(split.part, path, split.replaces, is_final=is_delta)
        receipt = replace(receipt, version=version, digest=digest)
        done = CompleteSplit(run.lease.job, run.node, run.lease.task, receipt, split.files, split.rows, timing, notes)
        return DATASET_TASK_DONE, DatasetTaskDone(done), b""

    async def commit(self) -> Report:
        """Check the parts of all splits, and write the manifest."""
        self._state.compute_without_slot()
        return DATASET_TASK_DONE, DatasetTaskDone(await commit_run(self._run)), b""


def _file_rows(split: Split, result: TaskResult) -> list[int | str]:
    """Of a group of tables. Raises InvalidArgument if none is left, and ModelFailed."""
    if not result.file_rows:
        return []
    counts = [rows for rows in result.file_rows if isinstance(rows, int)]
    if (
        len(result.file_rows) != len(split.inputs)
        or sum(counts) != result.done + result.errors
        or min(counts or [0]) < 0
    ):
        raise ModelFailed("the model's process has miscounted the rows of a group of files")
    found = [EMPTIED if rows == 0 and at in split.filled else rows for at, rows in enumerate(result.file_rows)]
    if all(isinstance(rows, str) for rows in found):
        raise InvalidArgument(f"{split.inputs[0].name}: {found[0]}")
    return [
        one_line(rows, characters_max=FILE_ERROR_CHARACTERS_MAX) if isinstance(rows, str) else rows for rows in found
    ]
