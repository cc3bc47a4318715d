"""Streams from a generator to a gateway of release 0.3.0.

That gateway opens a generator as this release does. But it sends no Poll, and reads no Progress:
each step names one chunk, and gets it, or no row at the end.
"""

from __future__ import annotations

from collections import deque
from functools import cached_property

from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.ipc.calls import LOST_STREAM, Poll, decode_progress, encode
from idunno.ipc.inference import BatchResponse, StreamRequest
from idunno.models import options
from idunno.runner.calls import CallServer, Response
from idunno.runner.interface.calls import CALLS_MAX


class CompatCallServer(CallServer):
    @cached_property
    def _completed(self) -> deque[tuple[int, int]]:
        """The last steps of streams. That gateway may repeat one, but never confirms it."""
        return deque(maxlen=CALLS_MAX)

    def _serve(self, request: StreamRequest, data: memoryview, began_s: float) -> Response:
        if request.reads_progress or options.decode(request.options).api:
            return super()._serve(request, data, began_s)
        step = request.stream, request.sequence
        if request.step == "close" or step in self._completed:
            self.close(request.stream)
            return BatchResponse(request.id, [0], 0.0, streamed=True), ()
        if request.step == "next":
            data = memoryview(encode(Poll({request.stream: request.sequence})))
        response, lines = super()._serve(request, data, began_s)
        if not response.streamed:
            return response, lines
        progress = next(iter(decode_progress(bytes(lines[0]))), None)
        if progress is None or progress.is_lost:
            raise ModelFailed(LOST_STREAM)
        if progress.ending is None:
            return replace(response, calls=None), [bytes(progress.events[0]), b"\n"]
        self.close(request.stream)
        if progress.ending.failure is not None:
            raise ModelFailed(progress.ending.failure.message)
        self._completed.append(step)
        return replace(response, rows=[0], calls=None), ()
