# Files and batches of the OpenAI API, on every node
# (docs/internals/decisions/0030-model-apis.md).
#
# Rule 1: it keeps no state. Each change takes effect by one command, and what a crash leaves
#         between two commands expires, or is finished by the leader's next look.
# Rule 2: it writes records with the node's rights, but only in the folders of the calling user.
#         Whatever belongs to another user does not exist, also for an admin.
from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from itertools import count
from typing import Final

import msgspec

from idunno.base.errors import Conflict, IdunnoError, NotFound
from idunno.coordinator.state_machine.schema.commands import CancelJob, Command, ForgetJob, RemoveOrphan, SubmitJob
from idunno.coordinator.state_machine.schema.records import JobRecord
from idunno.coordinator.state_machine.state.leaps import time_after
from idunno.coordinator.state_machine.state.ledger import FINISHED, JOBS_MAX, KEPT_MS
from idunno.features.audit.service import record_change
from idunno.features.batches import api
from idunno.features.batches.api import Batch, ById, FileObject, FileSource, Listing, NewBatch, Upload
from idunno.features.batches.core import names, views
from idunno.features.batches.core.names import BATCH, FILE
from idunno.models import options
from idunno.node.system.context import NodeContext
from idunno.sdfs.client.file_client import appending_to, source_of
from idunno.sdfs.core.batch_records import Record, record_at, record_beside
from idunno.wire.calls import Actor, Call, Empty, Role, left_s

log = logging.getLogger("idunno.scheduler")

LOOK_S: Final = 60.0
"""Between the leader's looks for batches whose window has ended."""
RETIRE_LOOKS: Final = 60
"""Only one look in so many passes all jobs, to free the results that have expired."""
STEP_S: Final = 30.0
SLICE: Final = 200
"""Jobs or names in one turn of the loop."""
PAGE_BYTES_MAX: Final = 512 * 1024
"""A page of batches with much metadata ends here, so that it fits into a response."""


class BatchService:
    """Serves the files and batches of the OpenAI Batch API."""

    def __init__(self, node: NodeContext) -> None:
        self._node, self._me = node, Actor(node.id, Role.NODE)
        node.server.register(api.ADD_FILE, self.add_file)
        node.server.register(api.GET_FILE, self.get_file)
        node.server.register(api.FILES, self.files)
        node.server.register(api.DELETE_FILE, self.delete_file)
        node.server.register(api.CREATE, self.create)
        node.server.register(api.GET_BATCH, self.get_batch)
        node.server.register(api.BATCHES, self.batches)
        node.server.register(api.CANCEL_BATCH, self.cancel)

    # -- files -------------------------------------------------------------------------------------

    async def add_file(self, call: Call[Upload]) -> FileObject:
        upload, user, machine = call.request, call.actor.name, await self._node.cluster.read(left_s(call))
        name = names.content_name(user, upload.id)
        if names.parse_id(upload.id, FILE) != (upload.id.removeprefix(FILE), ""):
            raise _no_file(upload.id)
        content = machine.namespace.version(name, upload.version)
        if content.owner != user:
            raise _no_file(upload.id)
        if record_beside(machine.namespace, name) is None:
            await record_change(self._node.cluster, call, "upload.add", upload.id)
            kept_ms = min(KEPT_MS, 1000 * max(0, upload.kept_s))
            await self._write(names.record_name(user, upload.id, content.created_ms, kept_ms), upload)
        record = self._record(user, upload.id)
        found = None if record is None else await self._upload(user, record)
        if (
            found is None
            or found.upload is None
            or machine.namespace.version(name, found.upload.version).blocks != content.blocks
        ):
            raise Conflict(f"this key was used for another upload, {upload.id}: a new file needs a new key")
        return found.file

    async def get_file(self, call: Call[ById]) -> FileSource:
        machine, user, file = await self._node.cluster.read(left_s(call)), call.actor.name, call.request.id
        found = self._find_file(user, file)
        if isinstance(found, Record):
            return await self._upload(user, found)
        job, kind = found
        source = FileSource(views.result_file(machine, job, kind), batch=views.batch_of(machine, job))
        if not job.input_small:
            return msgspec.structs.replace(source, input_blocks=job.input_blocks)
        content = bytearray()  # users cannot fetch a small content by its block
        await self._node.files.fetch(
            job.input_blocks, appending_to(content), what=f"the input of job {job.job}", timeout_s=left_s(call)
        )
        return msgspec.structs.replace(source, input_content=bytes(content))

    async def files(self, call: Call[Listing]) -> api.Files:
        listing, user, machine = call.request, call.actor.name, await self._node.cluster.read(left_s(call))
        times: dict[str, int] = {}
        if listing.purpose in ("", "batch"):
            times |= {record.id: record.created_ms async for record in self._records(user, FILE)}
        if listing.purpose in ("", "batch_output"):
            async for job in self._jobs(user):
                kinds = views.result_kinds(machine, job, self._now_ms())
                times |= {names.result_id(job.job, kind): job.finished_ms for kind in kinds}
        page, has_more = _page(times, listing)
        files = []
        for file in page:
            with suppress(NotFound):  # it was deleted meanwhile
                found = self._find_file(user, file)
                if isinstance(found, Record):
                    files.append((await self._upload(user, found)).file)
                else:
                    files.append(views.result_file(machine, *found))
            await asyncio.sleep(0)
        return api.Files(files, has_more)

    async def delete_file(self, call: Call[ById]) -> Empty:
        machine, user = await self._node.cluster.read(left_s(call)), call.actor.name
        found = self._find_file(user, call.request.id)
        await record_change(self._node.cluster, call, "upload.delete", call.request.id)
        if isinstance(found, Record):  # the content goes last, so that no file is without it
            for name in reversed(machine.namespace.below(found.name.rpartition("/")[0] + "/")):
                if (stored := machine.namespace.find(name)) is not None:
                    await self._propose(RemoveOrphan(name, stored.version))
        else:
            await self._write(names.deleted_name(found[0].job, found[1]), None)
            await self._retire_if_due(found[0])
        return Empty()

    def _find_file(self, user: str, file: str) -> Record | tuple[JobRecord, str]:
        """An upload, or a job and which of its results. Raises NotFound."""
        digits, kind = names.parse_id(file, FILE)
        if digits and not kind and (record := self._record(user, file)) is not None:
            return record
        job = self._job(user, digits)
        if job is None or kind not in views.result_kinds(self._node.machine, job, self._now_ms()):
            raise _no_file(file)
        return job, kind

    async def _upload(self, user: str, record: Record) -> FileSource:
        upload, machine = await self._content(record, Upload), self._node.machine
        name = names.content_name(user, record.id)
        size = machine.namespace.version(name, upload.version).size
        expires_s = time_after(machine.leaps, record.created_ms, record.kept_ms) // 1000
        file = FileObject(record.id, size, record.created_ms // 1000, expires_s, upload.filename, "batch")
        return FileSource(file, upload, name)

    # -- batches -----------------------------------------------------------------------------------

    async def create(self, call: Call[NewBatch]) -> Batch:
        new, user = call.request, call.actor.name
        await self._node.cluster.read(left_s(call))
        with suppress(NotFound):
            return await self._batch(user, BATCH + new.job)
        source = self._find_file(user, new.options.file)
        if not isinstance(source, Record) or not names.parse_id(BATCH + new.job, BATCH)[0]:
            raise _no_file(new.options.file)
        chosen, now_ms = options.encode(options.Options(api=new.api, batch=new.options)), self._now_ms()
        if new.problems:
            name = names.record_name(user, BATCH + new.job, now_ms, KEPT_MS)
            await self._write(name, views.failed_batch(new, now_ms))
        else:
            name, version = names.content_name(user, source.id), (await self._content(source, Upload)).version
            command = SubmitJob(new.job, new.model, name, version, "jsonl", options=chosen)
            await self._node.cluster.propose(command, actor=call.actor, request=new.job, timeout_s=left_s(call))
            await self._node.cluster.read(left_s(call))
        try:
            return await self._batch(user, BATCH + new.job)
        except NotFound:
            raise Conflict(f"this key was used for job {new.job}, which is gone: a new batch needs a new key") from None

    async def get_batch(self, call: Call[ById]) -> Batch:
        await self._node.cluster.read(left_s(call))
        return await self._batch(call.actor.name, call.request.id)

    async def batches(self, call: Call[Listing]) -> api.Batches:
        await self._node.cluster.read(left_s(call))
        user, found, size = call.actor.name, list[Batch](), 0
        times = {record.id: record.created_ms async for record in self._records(user, BATCH)}
        times |= {BATCH + job.job: job.submitted_ms async for job in self._jobs(user)}
        page, has_more = _page(times, call.request)
        for batch in page:
            if size > PAGE_BYTES_MAX:
                return api.Batches(found, has_more=True)
            with suppress(NotFound):  # it was forgotten meanwhile
                found.append(await self._batch(user, batch))
                size += len(msgspec.msgpack.encode(found[-1]))
        return api.Batches(found, has_more)

    async def cancel(self, call: Call[ById]) -> Batch:
        if (batch := await self.get_batch(call)).status in ("validating", "in_progress"):
            await self._node.cluster.propose(
                CancelJob(batch.id.removeprefix(BATCH)), actor=call.actor, request=batch.id, timeout_s=left_s(call)
            )
            batch = await self.get_batch(call)
        if batch.status != "cancelled":
            raise Conflict(f"{batch.id} cannot be cancelled: it has {batch.status}")
        return batch

    async def _batch(self, user: str, batch: str) -> Batch:
        digits, _ = names.parse_id(batch, BATCH)
        if (job := self._job(user, digits)) is not None:
            return views.batch_of(self._node.machine, job)
        if digits and (record := self._record(user, batch)) is not None:
            return await self._content(record, Batch)
        raise NotFound(f"there is no batch {batch[:80]!r}: GET /v1/batches lists yours")

    # -- the leader --------------------------------------------------------------------------------

    async def lead(self) -> None:
        """Expire batches periodically. The node runs this while it leads."""
        for number in count():
            await asyncio.sleep(LOOK_S)
            try:
                await self.look(at_all_jobs=number % RETIRE_LOOKS == 0)
            except IdunnoError as error:  # the next look, or another leader, goes on
                log.warning("batches could not be expired", extra={"code": error.code})

    async def look(self, *, at_all_jobs: bool) -> None:
        """End the batches whose window has ended, and free results that are gone."""
        machine = await self._node.cluster.read(STEP_S)
        before_ms = machine.since(views.WINDOW_MS, self._now_ms())
        for job in [job for job in machine.ledger.unfinished() if job.submitted_ms <= before_ms]:
            if views.options_of(job) is not None:
                await self._propose(CancelJob(job.job), Actor(views.WINDOW_END, Role.NODE))
        if at_all_jobs:
            async for job in self._jobs(None):
                await self._retire_if_due(job)

    async def _retire_if_due(self, job: JobRecord) -> None:
        """Once no result file is left, a record replaces the job and all that it holds."""
        machine, now_ms = self._node.machine, self._now_ms()
        if (
            job.state not in FINISHED
            or machine.ledger.find(job.job) is None
            or views.result_kinds(machine, job, now_ms)
        ):
            return
        batch, kept_ms = views.batch_of(machine, job), time_after(machine.leaps, job.finished_ms, job.kept_ms) - now_ms
        if kept_ms > 0 and self._record(job.client, batch.id) is None:
            await self._write(names.record_name(job.client, batch.id, job.submitted_ms, kept_ms), batch)
        with suppress(NotFound):  # another node was faster
            await self._propose(ForgetJob(job.job))

    # -- jobs and records --------------------------------------------------------------------------

    def _now_ms(self) -> int:
        return max(self._node.machine.now_ms, self._node.now_ms())

    def _job(self, user: str, job: str) -> JobRecord | None:
        found = self._node.machine.ledger.find(job)
        return found if found is not None and found.client == user and views.options_of(found) else None

    async def _jobs(self, user: str | None) -> AsyncIterator[JobRecord]:
        for at, name in enumerate(self._node.machine.ledger.newest(JOBS_MAX, user), 1):
            job = self._node.machine.ledger.find(name)
            if job is not None and views.options_of(job) and names.parse_id(BATCH + name, BATCH)[0]:
                yield job
            if at % SLICE == 0:
                await asyncio.sleep(0)

    def _record(self, user: str, id_: str) -> Record | None:
        """None also if it has expired, although it is not removed yet."""
        machine = self._node.machine
        record = record_beside(machine.namespace, names.content_name(user, id_))
        return record if record and record.written_ms > machine.since(record.kept_ms, self._now_ms()) else None

    async def _records(self, user: str, prefix: str) -> AsyncIterator[Record]:
        after, more = "", True
        while more:
            namespace = self._node.machine.namespace
            found, more = namespace.names(names.of_user(user) + prefix, after, SLICE)
            for name in found:
                if (record := record_at(namespace, name)) and record == self._record(user, record.id):
                    yield record
                after = name
            await asyncio.sleep(0)

    async def _content[T](self, record: Record, kind: type[T]) -> T:
        content = bytearray()
        await self._node.files.get(record.name, appending_to(content), timeout_s=STEP_S)
        return msgspec.json.decode(content, type=kind)

    async def _write(self, name: str, record: Upload | Batch | None) -> None:
        content = b"" if record is None else msgspec.json.encode(record)
        await self._node.files.put(source_of(content), name, size=len(content), system=True, timeout_s=STEP_S)
        await self._node.cluster.read(STEP_S)

    async def _propose(self, command: Command, actor: Actor | None = None) -> None:
        await self._node.cluster.propose(command, actor=actor or self._me, timeout_s=STEP_S)


def _no_file(file: str) -> NotFound:
    return NotFound(f"there is no file {file[:80]!r}: GET /v1/files lists yours")


def _page(times: dict[str, int], listing: Listing) -> tuple[Sequence[str], bool]:
    """The ids of one page, and whether there are more. Raises NotFound."""
    ids = sorted(times, key=lambda one: (times[one], one), reverse=not listing.is_ascending)
    if listing.after and listing.after not in times:
        raise NotFound(f"`after` names {listing.after[:80]!r}, which is not in the list: list again from its start")
    first = ids.index(listing.after) + 1 if listing.after else 0
    return ids[first : first + listing.limit], len(ids) > first + listing.limit
