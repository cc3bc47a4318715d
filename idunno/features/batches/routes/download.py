# Streams a file's content: an upload as it is, and a batch's results from the parts of its job.
#
# Rule 1: a model's process has written the parts, so each line is parsed and counted.
from __future__ import annotations

import io
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import msgspec

from idunno.base.disk import Buffer
from idunno.base.errors import Corrupt
from idunno.client.api import Cluster
from idunno.client.connection.base import REQUEST_S
from idunno.client.files.transfer import several, sink_of
from idunno.features.batches.api import FileSource
from idunno.features.batches.core import lines
from idunno.gateway.http.downloads import PIECE_BYTES, Send, sending
from idunno.gateway.http.request import Request
from idunno.scheduler.api.calls import OUTPUTS, JobRequest, OutputInfo

PARTS_AT_ONCE: Final = 16
SMALL_PART_BYTES: Final = 1024 * 1024
"""So many such parts are fetched together, since round trips take longer than their bytes."""
RESULT_BYTES_MAX: Final = 256 * 1024 * 1024
"""As for a live response."""
UNANSWERED: Final = {
    "expired": ("batch_expired", "the batch's completion window ended before this request was answered"),
    "cancelled": ("batch_cancelled", "the batch was cancelled before this request was answered"),
}
_decode: Final = msgspec.json.Decoder(lines.Result).decode
Sink = Callable[[int, Buffer], Awaitable[None]]


async def download(request: Request, cluster: Cluster, source: FileSource) -> None:
    """Raises IdunnoError."""
    with sending(request) as send:
        if request.method != b"HEAD":
            await _Download(send, cluster, source).run()


class _Download:
    def __init__(self, send: Send, cluster: Cluster, source: FileSource) -> None:
        self._send, self._cluster, self._source, self._row = send, cluster, source, 0
        self._job = "" if source.batch is None else source.batch.id.partition("_")[2]

    async def run(self) -> None:
        source = self._source
        if source.upload is not None:
            await self._cluster.file_client.get(source.name, self._sink(None), version=source.upload.version)
        else:
            await self._results(wants_errors=source.batch is not None and source.file.id == source.batch.error_file_id)

    async def _results(self, *, wants_errors: bool) -> None:
        parts, more = list[OutputInfo](), True
        while more:
            wanted = JobRequest(self._job, first=parts[-1].last if parts else 0, columnar=True)
            page = await self._cluster.session.call(OUTPUTS, wanted, timeout_s=REQUEST_S)
            parts, more = parts + page.outputs, page.more
        stored = [one for one in parts if one.name and one.errors != (0 if wants_errors else one.last - one.first)]
        for at in range(0, len(stored), PARTS_AT_ONCE):
            some = stored[at : at + PARTS_AT_ONCE]
            contents = await several((0, partial(self._read_small, part)) for part in some)
            for part, content in zip(some, contents, strict=True):
                await self._part(part, content, wants_errors=wants_errors)
        if wants_errors:
            await self._unanswered(parts)

    async def _read_small(self, part: OutputInfo) -> Buffer | None:
        if part.size > SMALL_PART_BYTES:
            return None
        content = io.BytesIO()
        await self._cluster.file_client.get(part.name, sink_of(content))
        return content.getvalue()

    async def _part(self, part: OutputInfo, content: Buffer | None, *, wants_errors: bool) -> None:
        errors = 0

        def convert(line: bytes) -> bytes:
            nonlocal errors
            result = _decode(line)
            errors += result.error is not None
            return (
                lines.response_line(self._request_id(), result) if (result.error is not None) == wants_errors else b""
            )

        self._row, sink = part.first, self._sink(convert, RESULT_BYTES_MAX)
        await (self._cluster.file_client.get(part.name, sink) if content is None else sink(0, content))
        if (self._row, errors) != (part.last, part.errors):
            raise Corrupt(f"the results of task {part.task} do not match its rows: see `idunno results {self._job}`")

    async def _unanswered(self, parts: list[OutputInfo]) -> None:
        """The requests without a stored result. Only the input has their ids."""
        batch, left = self._source.batch, parts[::-1]
        assert batch is not None
        if sum(part.last - part.first for part in parts if part.name) == batch.request_counts.total:
            return

        def convert(line: bytes) -> bytes:
            while left and left[-1].last <= self._row:
                left.pop()
            part = left[-1] if left and left[-1].first <= self._row else None
            if part is not None and part.name:
                return b""
            why = UNANSWERED[batch.status] if part is None else ("task_failed", part.error)
            named = msgspec.json.decode(line.removeprefix(lines.BOM), type=lines.Named)
            return lines.unanswered_line(self._request_id(), named.custom_id, *why)

        self._row, sink = 0, self._sink(convert)
        await sink(0, self._source.input_content)
        await self._cluster.file_client.fetch(self._source.input_blocks, sink, what=f"the input of {batch.id}")
        await sink(0, b"\n")

    def _request_id(self) -> str:
        return f"batch_req_{self._job}_{self._row}"

    def _sink(self, convert: Callable[[bytes], bytes] | None, line_bytes_max: int = lines.LINE_BYTES_MAX) -> Sink:
        """It sends what it gets. `convert` replaces each line, while `_row` is its number."""
        splitter = lines.Splitter(line_bytes_max)

        def converted(line: bytes) -> bytes:
            assert convert is not None
            try:
                found = convert(line)
            except lines.NOT_JSON as error:
                raise Corrupt(f"row {self._row} of job {self._job} cannot be read: {error}") from error
            self._row += 1
            return found

        async def sink(offset: int, content: Buffer) -> None:
            view = memoryview(content)
            for at in range(0, len(view), PIECE_BYTES):
                piece = bytes(view[at : at + PIECE_BYTES])
                if convert is not None:
                    piece = b"".join(converted(line) for line in splitter.feed(piece) if not lines.is_blank(line))
                await self._send(piece)

        return sink
