# Runs the rows of a stepwise model, each of which may take hours: a recording to transcribe.
#
# Rule 1: a row is a call (interface/calls.py), in requests and in jobs. Between its steps the
#         process serves other requests, and the row can be cancelled.
# Rule 2: a file that the model refuses is an invalid row, and no failure of the model.
from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from idunno.inputs.common.rows import Bad
from idunno.models.openai import Handler
from idunno.runner.interface.calls import Calls
from idunno.runner.interface.model import Rejected, RowOutput


def run_row(handler: Handler, file: bytes, params: Mapping[str, Any], between: Callable[[], None]) -> RowOutput | Bad:
    """`between` is called between the steps, and raises to end the row."""
    calls = Calls()
    call = calls.open(0, handler, dict(params), file, is_live=False)
    try:
        while call.ending is None:
            between()
            calls.advance([call])
    finally:
        calls.close(0)
    if (failure := call.ending.failure) is None:
        return RowOutput(msgspec.json.decode(call.ending.json))
    return Bad(failure.message) if failure.status < 500 else Rejected(failure.message, failure.message)
