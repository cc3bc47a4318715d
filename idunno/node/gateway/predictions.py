# `model.predict`: passes a client's prediction to this node's gateway, whose inference service
# serves it like a request over HTTP (gateway/protocols/rpc/).
from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from idunno.base.errors import DeadlineExceeded, NotReady, PermissionDenied, Unavailable, from_code
from idunno.base.ids import APPLICATION_PREFIX
from idunno.coordinator.state_machine.ownership import unaccepted_owners
from idunno.coordinator.state_machine.reading import owns
from idunno.coordinator.state_machine.schema.applications import variants
from idunno.features.streams.api import PREDICT_EACH, PredictEach
from idunno.gateway.control.messages import RpcControl, RpcRequest, RpcResponse
from idunno.gateway.inference.core.history import ERROR_CHARACTERS_MAX
from idunno.gateway.inference.core.request import DEADLINE_MAX_S, DEADLINE_S, deadline_s, wakes_s
from idunno.models import options
from idunno.node.gateway.relay import receive_all
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import CHUNK_NOTE, PREDICT, PREDICT_WITH_OPTIONS, PredictFile, Prediction
from idunno.wire.calls import Call, Empty, Role, left_s, send_all

if TYPE_CHECKING:
    from idunno.node.gateway.supervisor import GatewaySupervisor

CHECK_S: Final = 0.5
"""How often a waiting request checks that the gateway still runs."""
SILENT_S: Final = 4.0
"""A gateway that is silent for this long hangs. It starts in less, also on a busy machine."""
STEP_GRACE_S: Final = 2.0
"""After a step's timeout, the gateway has this long to report what the step waited for."""


class GatewayRpcs:
    """The RPCs that this node has in flight to its gateway."""

    def __init__(self, gateway: GatewaySupervisor) -> None:
        self._gateway, self.numbers = gateway, itertools.count()
        # Each holds the chunks of one step, and an error: then the gateway waits for credit.
        self._waiting: dict[int, asyncio.Queue[tuple[RpcResponse, bytes]]] = {}

    async def call(
        self, request: RpcRequest, data: bytes = b"", on_chunk: Callable[[bytes], Awaitable[None]] | None = None
    ) -> tuple[RpcResponse, bytes]:
        """The last response. Raises its error, and Unavailable, DeadlineExceeded."""
        responses = self._waiting[request.id] = asyncio.Queue()
        timeout_s, is_open = request.left_s + (0 if request.streaming == "no" else STEP_GRACE_S), True
        try:
            async with asyncio.timeout(timeout_s):
                await self._gateway.send_rpc(request, data)
                response, data = await self._first_response(responses)
            while response.chunk and on_chunk is not None:
                await on_chunk(data)
                self._gateway.control_rpc(RpcControl(request.id))
                async with asyncio.timeout(timeout_s):
                    response, data = await responses.get()
            is_open = False
        except TimeoutError:
            raise DeadlineExceeded(f"the request to {request.name} timed out") from None
        finally:
            del self._waiting[request.id]
            if is_open:
                self._gateway.control_rpc(RpcControl(request.id, cancel=True))
        if response.code:
            raise from_code(response.code, response.text, response.cause)
        return response, data

    async def _first_response(self, responses: asyncio.Queue[tuple[RpcResponse, bytes]]) -> tuple[RpcResponse, bytes]:
        """Raises Unavailable if the gateway hangs, so that the client tries another node."""
        for checks in itertools.count(1):
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_S):
                    return await responses.get()
            if await self._gateway.silent_s(CHECK_S) > SILENT_S and checks > 1:
                break
        raise Unavailable("the node's gateway does not respond")

    def receive(self, response: RpcResponse, data: bytes) -> None:
        if response.id in self._waiting:
            self._waiting[response.id].put_nowait((response, data))

    def on_gateway_exit(self) -> None:
        for number in self._waiting:
            self.receive(RpcResponse(number, code=Unavailable.code, text="the node's gateway has just ended"), b"")


class RpcPredictions:
    """Passes the predictions that arrive as RPCs to the gateway."""

    def __init__(self, node: NodeContext, gateway: GatewaySupervisor, rpcs: GatewayRpcs) -> None:
        self._node, self._gateway, self._rpcs = node, gateway, rpcs
        node.server.register(PREDICT_EACH, self._predict_each)
        node.server.register(PREDICT, self._predict)
        node.server.register(PREDICT_WITH_OPTIONS, self._predict)

    async def _predict_each(self, call: Call[PredictEach]) -> Empty:
        self._gateway.check_caught_up()
        request, inputs = call.request, await receive_all(call.receive)
        if others := unaccepted_owners(self._node.machine, request.model, request.owners):
            raise PermissionDenied(
                f"{request.model} now has code of {', '.join(others)}, which would see all messages: to allow "
                f"that, run `idunno stream resume {request.stream}`"
            )
        number, caller = next(self._rpcs.numbers), f"stream {request.stream}"
        _, outcomes = await self._rpcs.call(
            RpcRequest(number, request.model, left_s=left_s(call), caller=caller, each=True), inputs
        )
        await send_all(call.send, outcomes)
        return Empty()

    def _needs_s(self, models: list[str]) -> float:
        """The default timeout. That of an RPC cannot be postponed, so it includes the wakes."""
        routes = [self._gateway.route(model) for model in models]
        return deadline_s(routes) + wakes_s(routes)

    async def _predict(self, call: Call[PredictFile]) -> Prediction:
        try:
            self._gateway.check_caught_up()
        except NotReady as error:  # as Unavailable, so that the client tries another node
            raise Unavailable(str(error)) from None
        request, actor, clock = call.request, call.actor, asyncio.get_running_loop().time
        began_s = clock()
        content = await receive_all(call.receive)
        if not request.version and (named := request.model.removeprefix(APPLICATION_PREFIX)) != request.model:
            request = replace(request, model=self._node.machine.applications.get(named).name)
        application = None if request.version else self._node.machine.applications.find(request.model)
        is_owner = not application and owns(
            self._node.machine, actor, self._node.machine.registry.get(request.model).model
        )
        models = [variant.model for variant in variants(application)] or [request.model]
        if request.may_wait and (needs_s := self._needs_s(models)) > DEADLINE_S:
            return Prediction(request.model, 0, 0, needs_s=needs_s)
        is_replay = actor.role is Role.NODE  # of a durable request, whose sender will read the error
        forwarded = RpcRequest(
            next(self._rpcs.numbers),
            request.model,
            kind=request.kind,
            left_s=min(left_s(call), request.step_s or DEADLINE_MAX_S, DEADLINE_MAX_S),
            version=request.version,
            streaming=request.streaming,
            caller=actor.name,
            can_read_logs=not is_replay and (is_owner or actor.may(Role.ADMIN)),
            is_replay=is_replay,
            traceparent=request.traceparent[:ERROR_CHARACTERS_MAX],
            read_s=clock() - began_s,
            options=options.encode(options.decode(request.options)),
            tensors=request.tensors and bool(request.version) and request.streaming == "no",
            row_errors=request.row_errors,
        )

        async def send_chunk(chunk: bytes) -> None:
            await send_all(lambda part: call.send(part, CHUNK_NOTE), chunk)

        response, data = await self._rpcs.call(forwarded, content, send_chunk)
        assert response.prediction is not None
        await send_all(call.send, data)
        return response.prediction
