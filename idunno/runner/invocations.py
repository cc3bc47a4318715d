"""Serves a batch of requests to MLflow's /invocations. MLflow reads each body itself, so each
request is one call."""

from __future__ import annotations

import time
from collections.abc import Sequence
from itertools import accumulate, pairwise

from idunno.base.errors import IdunnoError
from idunno.ipc.inference import BatchResponse, BodyRequest
from idunno.ipc.packets import Bytes
from idunno.models.invocations import encode_response
from idunno.models.openai import INVOCATIONS, Call, finish
from idunno.models.options import Options
from idunno.runner.batching.request_batch import Batch
from idunno.runner.interface.model import CallContext, Model


def serve(
    message: BodyRequest, data: memoryview, model: Model, context: CallContext, chosen: Options
) -> tuple[BatchResponse, Sequence[Bytes]]:
    began_s, batch, lines = time.monotonic(), Batch([1] * len(message.sizes), [], {}), list[bytes]()
    body = {"content_type": chosen.invocation, "offered": chosen.offered}
    for request, (first, last) in enumerate(pairwise(accumulate(message.sizes, initial=0))):
        try:
            context.checkpoint()
            reply = finish(model.open(Call(body, bytes(data[first:last]), endpoint=INVOCATIONS), context))
        except IdunnoError as error:
            batch.errors[request] = error
        else:
            batch.add_note(request, reply.note)
            lines += encode_response(str(reply.body)), b"\n"
    return batch.response(message.id, began_s), lines
