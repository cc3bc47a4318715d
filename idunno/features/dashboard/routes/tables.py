# The routes with which the dashboard scores a table, and downloads a job's results.
#
# Rule 1: a table is built in a thread and a temporary file, never on the loop or in memory.
from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from typing import IO, TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from idunno.base.errors import Conflict, Exhausted, IdunnoError, InvalidArgument, TooLarge
from idunno.base.ids import APPLICATION_PREFIX
from idunno.base.os_errors import reason
from idunno.base.tasks import in_thread
from idunno.features.dashboard.routes.pages import PRIVATE, query_of, respond_json
from idunno.features.dashboard.routes.viewers import Viewers
from idunno.features.durable.routes import shown_to, stage_hider
from idunno.gateway.access.clients import UserClients, folder_of
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import FOR_JOBS, HttpRoute
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.common.stage_names import hide_stages, hiding
from idunno.models.results import lines as lines_of_block
from idunno.models.results import of_lines
from idunno.scheduler.api.calls import JobInfo
from idunno.wire.calls import Role

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.client.jobs.results import JobResults

TABLES_MAX: Final = 2
"""Those that are built at once. They share the CPU with online requests."""
DOWNLOADS_MAX: Final = 8
BYTES_MAX: Final = 512 * 1024 * 1024
"""Of a job's stored results. The node keeps them and the table in temporary files."""
ERROR_BYTES: Final = 300
"""What a row of a failed task takes."""
WAIT_S: Final = 10.0
"""For a job to finish. The page then asks again."""
PIECE_BYTES: Final = 256 * 1024
PREVIEW_ROWS: Final = 5
CONTENT_TYPES: Final = {
    "csv": b"text/csv; charset=utf-8",
    "xlsx": b"application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
    "parquet": b"application/vnd.apache.parquet",
    "jsonl": b"application/x-ndjson",
}


class Tables:
    def __init__(self, service: InferenceService, clients: UserClients, viewers: Viewers) -> None:
        self._service, self._clients, self._viewers = service, clients, viewers
        self._building, self._downloads = _Turns(TABLES_MAX, "preparing"), _Turns(DOWNLOADS_MAX, "sending")

    def routes(self) -> Iterator[HttpRoute]:
        action = self._clients.action
        yield HttpRoute("POST", "/api/score/{model}", action(self._score), Role.USER, allow=FOR_JOBS)
        yield HttpRoute("GET", "/api/jobs/{job}", action(self._job), Role.READER, allow=FOR_JOBS)
        yield HttpRoute("GET", "/api/jobs/{job}/results", action(self._download), Role.READER, allow=FOR_JOBS)

    async def _score(self, request: Request, model: str) -> None:
        """Submit the body as a job that keeps the columns in `keep`, or all."""
        user, args = await self._viewers.user(request, Role.USER), query_of(request)
        name, keep = args.get("file", "table.csv"), [one.strip() for one in args.get("keep", "").split(",")]
        keep, bare = list(filter(None, keep)), model.removeprefix(APPLICATION_PREFIX)
        if request.rights.is_limited:  # the client's own error for an unknown name lists all models
            self._service.resolve(bare)
        async with self._clients.cluster_of(user) as cluster, folder_of({name: request.body}) as folder:
            with hiding(partial(hide_stages, self._service, request.rights, bare)):
                job = await cluster.infer(
                    model, folder / name, keep=keep, keep_all=not keep, column=args.get("column", "")
                )
        respond_json(request, {"job": job.id})

    async def _job(self, request: Request, job: str) -> None:
        """The job after a short wait for its end, and then with its first results."""
        user, finished = await self._viewers.user(request), None
        async with self._clients.cluster_of(user) as cluster:
            with suppress(TimeoutError):
                async with asyncio.timeout(WAIT_S):
                    finished = await cluster.wait(job, check=False)
            info = finished or await cluster.job(job)
            hide = await stage_hider(request, cluster, info)
            if finished is not None:
                info = replace(finished, failures=[replace(one, error=hide(one.error)) for one in finished.failures])
            body: dict[str, Any] = {"job": shown_to(request, hide, info)}
            if finished is not None and finished.queries and finished.dataset is None:
                with hiding(hide):
                    body |= await self._preview(cluster, finished.job, hide)
        respond_json(request, body)

    async def _preview(self, cluster: Cluster, job: str, hide: Callable[[str], str]) -> dict[str, Any]:
        try:
            results = await _bounded_results(cluster, job, hide)
            async with self._building.take(), results.table() as table:
                return {"preview": await in_thread(table.preview, PREVIEW_ROWS), "notes": table.notes}
        except (Exhausted, TooLarge) as error:
            return {"notes": [f"no preview: {error}"]}

    async def _download(self, request: Request, job: str) -> None:
        user, format = await self._viewers.user(request), query_of(request).get("format", "csv")
        if format not in CONTENT_TYPES:
            raise InvalidArgument(f"{format[:40]!r} is not a format for results: use {', '.join(CONTENT_TYPES)}")
        async with self._downloads.take():
            try:
                with tempfile.TemporaryFile() as file:
                    async with self._building.take(), self._clients.cluster_of(user) as cluster:
                        info = await cluster.job(job)
                        with hiding(hide := await stage_hider(request, cluster, info)):
                            await _write(cluster, info, format, file, hide)
                    await _send(request, file, format)
            except IdunnoError:  # PermissionDenied is an OSError too
                raise
            except OSError as error:
                raise Exhausted(f"the node cannot write the file: {reason(error)}; use `idunno results`") from error


class _Turns:
    def __init__(self, count: int, doing: str) -> None:
        self._free, self._refusal = count, f"this node is {doing} {count} tables: try again, or use `idunno results`"

    @asynccontextmanager
    async def take(self) -> AsyncIterator[None]:
        if not self._free:
            raise Exhausted(self._refusal)
        self._free -= 1
        try:
            yield
        finally:
            self._free += 1


async def _bounded_results(cluster: Cluster, job: str, hide: Callable[[str], str]) -> JobResults:
    """Raises TooLarge. The job has finished."""
    from idunno.client.jobs.results import JobResults

    results, size = JobResults(cluster, job, warn=lambda note: None, reword=hide), 0
    async with aclosing(results.runs(cluster._deadline())) as runs:
        async for run in runs:
            size += sum(part.size or ERROR_BYTES * (part.last - part.first) for part in run)
            if size > BYTES_MAX:
                raise TooLarge(f"the results have more than {BYTES_MAX >> 20} MiB: use `idunno results {job}`")
    return results


async def _write(cluster: Cluster, info: JobInfo, format: str, file: IO[bytes], hide: Callable[[str], str]) -> None:
    if info.dataset is not None:
        raise InvalidArgument(f"job {info.job} writes its results to {info.dataset.output}: read them there")
    if info.finished is None:
        raise Conflict(f"job {info.job} is {info.state}: wait for its end")
    results = await _bounded_results(cluster, info.job, hide)
    if format != "jsonl":
        async with results.table() as table:
            await in_thread(table.write, file, format)
        return
    async with aclosing(results.lines()) as batches:
        async for lines in batches:
            await in_thread(file.writelines, (_reworded(results, line) for line in lines))


def _reworded(results: JobResults, line: bytes) -> bytes:
    if b'"error"' not in line or not (block := of_lines(0, [line])).errors:
        return line
    return b"".join(lines_of_block(results.reworded(block)))


async def _send(request: Request, file: IO[bytes], format: str) -> None:
    if request.is_over:
        return
    file.seek(0)
    request.begin_stream(CONTENT_TYPES[format], PRIVATE + b"content-disposition: attachment\r\n")
    has_room = asyncio.Event()
    request.on_disconnect = request.on_drain = has_room.set
    while request.method != b"HEAD" and not request.is_over and (piece := await in_thread(file.read, PIECE_BYTES)):
        has_room.clear()
        if not request.stream(piece) and not request.is_over:
            await has_room.wait()  # a client that stops reading is disconnected
    request.end_stream()
