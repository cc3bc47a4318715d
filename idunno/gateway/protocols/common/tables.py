# Responses as a table, for `Accept: text/csv` (docs/guides/predictions.md).
#
# Rule 1: pyarrow is imported and used only in a thread, never on the loop.
from __future__ import annotations

import asyncio
import io
import logging
import re
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from idunno.base.errors import Exhausted, IdunnoError, InternalError
from idunno.base.text import join_notes
from idunno.gateway.applications.core.runs import ApplicationResponse
from idunno.gateway.http.request import Request
from idunno.gateway.inference.core.request import Outputs

CSV: Final = b"text/csv"
CSV_TYPE: Final = b"text/csv; charset=utf-8"
WAITING_BYTES_MAX: Final = 256 * 1024 * 1024
"""Of the outputs that wait for the thread."""
_RANGE: Final = re.compile(rb"([\w*.+-]+/[\w*.+-]+)([^,]*)")
_WEIGHT: Final = re.compile(rb";\s*q=([01](?:\.\d*)?)")

log = logging.getLogger("idunno.gateway")
_thread: Final = ThreadPoolExecutor(1, "csv")
_waiting: Final[dict[asyncio.Future[tuple[bytes, list[str]]], int]] = {}


def prefers_csv(accept: bytes) -> bool:
    """Whether the header ranks CSV above JSON. Of equal ones, the first wins."""
    weights = {
        kind: float(weight[1]) if (weight := _WEIGHT.search(rest)) else 1.0
        for kind, rest in _RANGE.findall(accept.lower())
        if kind in (CSV, b"application/json")
    }
    return weights.get(CSV, 0.0) > 0 and max(weights, key=weights.__getitem__) == CSV


def respond_csv(request: Request, outputs: Outputs, labels: Sequence[str]) -> None:
    """What JSON has beside the outputs goes into headers."""
    if sum(_waiting.values()) > WAITING_BYTES_MAX:
        request.refuse(Exhausted("too many responses wait to be written as CSV: try again later"))
        return

    def respond(done: asyncio.Future[tuple[bytes, list[str]]]) -> None:
        del _waiting[done]
        if done.cancelled() or request.is_over:
            return
        if (error := done.exception()) is not None:
            log.error("a response cannot be written as CSV", exc_info=error)
            request.refuse(error if isinstance(error, IdunnoError) else InternalError("see the node's log"))
            return
        content, notes = done.result()
        if isinstance(outputs, ApplicationResponse) and outputs.default:
            notes.insert(0, f"this is the default: {outputs.default}")
        headers = b"vary: accept\r\nidunno-model-version: %d\r\n" % outputs.version
        request.set_note(join_notes(outputs.note, *notes))
        request.respond(content, kind=CSV_TYPE, headers=headers)

    work = asyncio.get_running_loop().run_in_executor(_thread, _csv, outputs.values, labels)
    _waiting[work] = sum(map(len, outputs.values))
    work.add_done_callback(respond)


def _csv(values: Sequence[bytes], labels: Sequence[str]) -> tuple[bytes, list[str]]:
    from idunno.client.tables.result_table import ResultTable

    file = io.BytesIO()
    with ResultTable() as table:
        table.labels = labels
        table.extend_values(values)
        table.write(file, "csv")
    return file.getvalue(), [note.partition(";")[0] for note in table.notes]  # without the client's options
