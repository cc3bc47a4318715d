# Predictions that reach the node as RPCs: from the Python client, the command line and durable
# requests. The node passes each one on (node/gateway/predictions.py).
from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from idunno.base.errors import IdunnoError
from idunno.base.text import join_notes
from idunno.features.tracing.core.propagation import checked
from idunno.gateway.applications.core.runs import ApplicationResponse
from idunno.gateway.control.messages import RpcControl, RpcRequest, RpcResponse
from idunno.gateway.inference.core.request import Body, Outputs, PartialOutputs
from idunno.gateway.inference.labels import labels_of
from idunno.gateway.inference.parameters import attach
from idunno.gateway.inference.service import ClientRequest, InferenceService, ModelEndpoint
from idunno.gateway.protocols.rpc.batches import RequestBatch
from idunno.ipc.calls import Opening, encode
from idunno.ipc.packets import Bytes
from idunno.models import options
from idunno.scheduler.api.calls import OutputTensor, Prediction


class RpcRequests:
    def __init__(self, service: InferenceService, send: Callable[[RpcResponse, Sequence[Bytes]], None]) -> None:
        self.service, self.send = service, send
        self.open: dict[int, _RpcPrediction | RequestBatch] = {}

    def receive(self, message: RpcRequest | RpcControl, data: bytes) -> None:
        if isinstance(message, RpcControl):
            self._control(message)
        elif message.stats:
            applications = self.service.applications
            plan = applications.rollout(message.name) if message.rollout else applications.plans.get(message.name)
            pairs = plan.pairs.take() if message.pairs and plan is not None and plan.pairs is not None else None
            self.send(RpcResponse(message.id, stats=plan.stats if plan is not None else None, pairs=pairs), ())
        else:
            try:
                if message.each:
                    self._predict_each(message, data)
                else:
                    self._predict(message, Body(data, message.kind, message.options))
            except IdunnoError as error:
                self.send(RpcResponse(message.id, code=error.code, text=str(error), cause=error.cause), ())

    def _predict(self, message: RpcRequest, body: Body) -> None:
        service, name = self.service, message.name
        endpoint = service.endpoint(name, message.version) if message.version else service.resolve(name)
        if body.options and (api := options.decode(body.options).api):
            body = Body(encode(Opening(body.content)), "", body.options)
            call = self.open[message.id] = _RpcPrediction(self, endpoint, message, body)
            call.note = ""
            service.call(call, api)
            return
        try:
            body, note = (body, "") if message.is_replay else attach(service, endpoint, body, {})
        except IdunnoError as error:
            endpoint.count_refusal(error)
            raise
        kind = _Replay if message.is_replay else _RpcPrediction
        request = self.open[message.id] = kind(self, endpoint, message, body)
        request.note = note
        may_stream = message.streaming != "no" and endpoint.may_stream
        if body.kind == "json" and not (message.is_replay or may_stream or body.options or message.row_errors):
            request.content = endpoint.pack(body.content) or body
        service.submit(request, streaming=message.streaming)

    def _predict_each(self, message: RpcRequest, data: bytes) -> None:
        def respond(outcomes: bytes) -> None:
            del self.open[message.id]
            self.send(RpcResponse(message.id), [outcomes])

        batch = self.open[message.id] = RequestBatch(self.service, message, data, respond)
        batch.resume()

    def _control(self, message: RpcControl) -> None:
        if message.id not in self.open:  # it ended meanwhile
            return
        if message.cancel:
            self.open.pop(message.id).cancel()
        else:
            self.open[message.id].resume()


class _RpcPrediction(ClientRequest):
    __slots__ = ("_body", "_id", "_rpcs", "can_read_logs", "note", "row_errors", "skips_breaker")
    note: str

    def __init__(self, rpcs: RpcRequests, endpoint: ModelEndpoint, message: RpcRequest, body: Body) -> None:
        service, client = rpcs.service, ("rpc", message.caller)
        began, traceparent = service.clock() - message.read_s, checked(message.traceparent)
        super().__init__(service, endpoint, body, client, message.caller, began, traceparent, message.version)
        self.values, self.row_errors = not message.tensors, message.row_errors
        self._rpcs, self._id, self._body, self.can_read_logs = rpcs, message.id, body, message.can_read_logs
        # An owner needs the model's own error, and a durable request passed when it was stored.
        self.skips_breaker = message.can_read_logs or message.is_replay
        self.deadline, self.has_own_deadline = self.started + message.left_s, True

    def repack(self, endpoint: ModelEndpoint) -> Body:
        return self._body

    def send_chunk(self, value: bytes) -> bool:
        self._rpcs.send(RpcResponse(self._id, chunk=True), [value, b"\n"])
        return False

    def respond(self, outputs: Outputs) -> None:
        variants, default = (
            (outputs.variants, outputs.default) if isinstance(outputs, ApplicationResponse) else ((), "")
        )
        request_id = self.service.history.request_id(self.number) if self.number else ""
        labels = labels_of(self.service, self.model, outputs)
        note = join_notes(outputs.note, self.note)
        tensors = [OutputTensor(one.name, one.type, one.shape, len(one.data)) for one in outputs.tensors]
        summary = Prediction(
            self.model, outputs.version, outputs.rows, note, list(variants), default, request_id, 0.0, labels, tensors
        )
        data = b"".join(one.data for one in outputs.tensors) if tensors else b"\n".join((*outputs.values, b""))
        if isinstance(outputs, PartialOutputs):
            summary, data = replace(summary, errors_size=len(outputs.row_errors)), data + outputs.row_errors
        self._end(RpcResponse(self._id, summary), data)

    def refuse(self, error: IdunnoError) -> None:
        self._end(RpcResponse(self._id, code=error.code, text=str(error), cause=error.cause), b"")

    def _end(self, response: RpcResponse, data: bytes) -> None:
        self._rpcs.open.pop(self._id, None)
        self._rpcs.send(response, [data])


class _Replay(_RpcPrediction):
    """A durable request. The gateway that stored it records its outcome."""

    __slots__ = ()

    def done(self, outputs: Outputs) -> None:
        self.respond(outputs)

    def failed(self, error: IdunnoError) -> None:
        self.refuse(error)
