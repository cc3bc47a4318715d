# Serves a batch of requests to MLflow's /invocations. MLflow reads each body itself, so each
# request is one call.
from __future__ import annotations

import time
from collections.abc import Sequence
from itertools import accumulate, pairwise

from idunno.base.errors import IdunnoError, InvalidArgument
from idunno.base.text import one_line
from idunno.ipc.inference import BatchResponse, BodyRequest, Refusal
from idunno.ipc.packets import Bytes
from idunno.models import options, parameters
from idunno.models.invocations import encode_response
from idunno.models.options import Options
from idunno.runner.interface.model import Model
from idunno.runner.predictor.model import PredictorModel


def options_of(message: BodyRequest) -> Options | None:
    """None: the batch is of ordinary requests."""
    try:
        chosen = options.decode(message.options)
    except InvalidArgument:
        return None  # reading the batch reports it
    return chosen if chosen.invocation else None


def serve(
    message: BodyRequest, data: memoryview, model: Model, chosen: Options
) -> tuple[BatchResponse, Sequence[Bytes]]:
    began_s, declared = time.monotonic(), model.signature.parameters
    rows, lines, refusals, notes = list[int](), list[bytes](), list[Refusal](), dict[int, str]()
    for request, (first, last) in enumerate(pairwise(accumulate(message.sizes, initial=0))):
        try:
            if not isinstance(model, PredictorModel):
                raise InvalidArgument("this version is not an MLflow model")
            model.params = parameters.of_request(declared, chosen)
            body, given = model.invoke(bytes(data[first:last]), chosen.invocation)
        except IdunnoError as error:
            refusals.append(Refusal(request, error.code, one_line(str(error), characters_max=1000)))
            rows.append(0)
            continue
        if note := parameters.ignored_note((one.name for one in declared), (*chosen.offered, *given)):
            notes[request] = note
        lines += encode_response(body), b"\n"
        rows.append(1)
    return BatchResponse(message.id, rows, time.monotonic() - began_s, refusals, notes=notes), lines
