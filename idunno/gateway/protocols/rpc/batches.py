# The messages of a stream (features/streams): many requests that arrive and return together. Each
# is read, served and counted like a request to POST /models/NAME.
#
# Rule 1: the batch is one client in the model's queue, with at most WINDOW_ROWS in it. So online
#         requests get their turns, and find room.
# Rule 2: the batch returns an outcome for each request. One that was not begun in time, or whose
#         response does not fit, is `Exhausted`, and its sender repeats it.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from idunno.base.errors import Exhausted, IdunnoError, InvalidArgument, NotReady
from idunno.base.text import join_notes
from idunno.features.streams.api import Input, Outcome
from idunno.gateway.control.messages import RpcRequest
from idunno.gateway.inference.core.request import Body, Outputs, PackedRows
from idunno.gateway.inference.parameters import attach, signature_and_names
from idunno.gateway.inference.service import ClientRequest, InferenceService, ModelEndpoint
from idunno.gateway.protocols.common.bodies import plain_body
from idunno.gateway.protocols.native.routes import json_response
from idunno.models.timeouts import CALL_S

WINDOW_ROWS: Final = 512
"""Two full batches of a model's process."""
BEGIN_S: Final = 10.0
RESPONSE_BYTES: Final = 32 * 1024 * 1024
PATIENCE_S: Final = 3 * CALL_S
"""Added to a request's timeout. A message on which the model hangs must reach the call timeout,
also after a retry, or it would never become a dead letter."""
_NOT_BEGUN: Final = Outcome(b"the model is slower than the stream", Exhausted.code)
_decode: Final = msgspec.msgpack.Decoder(list[Input]).decode


class RequestBatch:
    """`respond` gets the encoded outcomes. Raises IdunnoError."""

    def __init__(
        self, service: InferenceService, message: RpcRequest, data: bytes, respond: Callable[[bytes], None]
    ) -> None:
        try:
            self._inputs = _decode(data)
        except msgspec.DecodeError as error:
            raise InvalidArgument(f"this is not a list of requests: {error}") from error
        self.service, self.caller, self.began, self._respond = service, message.caller, service.clock(), respond
        self._endpoint = service.resolve(message.name)
        if self._endpoint.route.signature_pending:
            raise NotReady(f"this node does not know the signature of {message.name} yet")
        self._outcomes = [_NOT_BEGUN] * len(self._inputs)
        self._in_flight: dict[int, _Request] = {}
        self._begun = self._rows = self._bytes = 0
        self._is_submitting = False

    def resume(self) -> None:
        """Submit as many requests as there is room for, and respond once all have ended."""
        if self._is_submitting:  # a request has ended within its `submit`
            return
        self._is_submitting = True
        may_begin = self.service.clock() - self.began < BEGIN_S and self._bytes < RESPONSE_BYTES
        while may_begin and self._begun < len(self._inputs) and self._rows < WINDOW_ROWS:
            self._begun += 1
            self._submit(self._begun - 1)
        self._is_submitting = False
        if not self._in_flight:
            self._respond(msgspec.msgpack.encode(self._outcomes))

    def cancel(self) -> None:
        for request in self._in_flight.values():
            request.cancel()

    def content(self, index: int, endpoint: ModelEndpoint) -> tuple[PackedRows | Body, str]:
        """A request's content, and a note on ignored parameters. Raises IdunnoError."""
        one = self._inputs[index]
        if (packed := endpoint.pack(one.content)) is not None:
            return packed, ""
        signature, _ = signature_and_names(self.service, endpoint)
        return attach(self.service, endpoint, plain_body(one.content, one.content_type, signature), {})

    def end(self, request: _Request, outcome: Outcome) -> None:
        if self._bytes < RESPONSE_BYTES:
            self._outcomes[request.index] = outcome
            self._bytes += len(outcome.body)
        del self._in_flight[request.index]
        self._rows -= request.rows
        if self._rows <= WINDOW_ROWS // 2:
            self.resume()

    def _submit(self, index: int) -> None:
        try:
            content, note = self.content(index, self._endpoint)
        except IdunnoError as error:
            self._outcomes[index] = Outcome(str(error).encode(), error.code)
            return
        request = self._in_flight[index] = _Request(self, index, self._endpoint, content, note)
        self._rows += request.rows
        self.service.submit(request)


class _Request(ClientRequest):
    __slots__ = ("_batch", "_note", "index", "rows")

    skips_breaker = is_background = True

    def __init__(
        self, batch: RequestBatch, index: int, endpoint: ModelEndpoint, content: PackedRows | Body, note: str
    ) -> None:
        ClientRequest.__init__(self, batch.service, endpoint, content, batch, batch.caller, batch.began, "")
        self._batch, self.index, self._note = batch, index, note
        self.rows = content.rows if type(content) is PackedRows else 1
        self.deadline += PATIENCE_S

    def repack(self, endpoint: ModelEndpoint) -> PackedRows | Body:
        content, self._note = self._batch.content(self.index, endpoint)
        return content

    def respond(self, outputs: Outputs) -> None:
        if self._note:
            outputs = msgspec.structs.replace(outputs, note=join_notes(outputs.note, self._note))
        self._batch.end(self, Outcome(json_response(self.endpoint, outputs)))

    def refuse(self, error: IdunnoError) -> None:
        self._batch.end(self, Outcome(str(error).encode(errors="replace"), error.code))
