"""Carries a batch to the node that the gateway has chosen, while the gateway has no link to a
process there: before the link is open, behind a firewall, or if the model has to be loaded first.

Rule 1: the relay makes one call for a batch, and reports its outcome. The gateway retries.
Rule 2: a batch is never relayed twice.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import msgspec

from idunno.base.errors import Exhausted, IdunnoError, InternalError, NotReady, TooLarge, Unavailable, Unconfirmed
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks
from idunno.gateway.control.messages import Predict, Predicted
from idunno.gateway.inference.core.request import BYTES_MAX
from idunno.ipc.inference import decode_request
from idunno.membership.service import PROBE, PROBE_S
from idunno.node.system.context import NodeContext
from idunno.wire.calls import BODY_BYTES_MAX, Call, Empty, Item, Lane, Method, Role, left_s, send_all

if TYPE_CHECKING:
    from idunno.node.gateway.supervisor import GatewaySupervisor

log = logging.getLogger("idunno.gateway")

RELAY_BATCH: Final = Method("model.ask", Predict, Predicted, Role.NODE, provisional=True)
"""The streams carry the data of the batch and of its response."""
RELAYED_MAX: Final = 256
"""The limit on batches in flight to one node, so that a silent one holds up no others."""
HEARD_S: Final = 0.02
"""A holder that has responded this recently is not probed before a batch."""
INTERNAL_ERROR: Final = "internal error in idunno: see the node's log"


class Relay:
    """Relays batches between gateways. `wake` loads a model that this node holds, within a timeout.
    It raises NotReady."""

    def __init__(
        self, node: NodeContext, gateway: GatewaySupervisor, *, wake: Callable[[str, int, float], Awaitable[None]]
    ) -> None:
        self._wake = wake
        self._node, self._gateway = node, gateway
        self._tasks = Tasks()
        self._in_flight = Counter[str]()  # by node
        self._heard_s: dict[NodeId, float] = {}  # when each last responded
        node.server.register(RELAY_BATCH, self._serve)

    async def stop(self) -> None:
        await self._tasks.end()

    def submit(self, batch: Predict, data: bytes) -> None:
        """Relay a batch of the gateway."""
        if self._in_flight[batch.to] >= RELAYED_MAX:
            why = "this node cannot relay more requests"
            self._gateway.respond(Predicted.of_error(batch.id, Exhausted(why), is_unsent=True), b"")
            return
        self._in_flight[batch.to] += 1
        self._tasks.begin(self._relay(batch, data), "relayed batch")

    # -- inside ------------------------------------------------------------------------------------

    async def _relay(self, batch: Predict, data: bytes) -> None:
        try:
            predicted, data = await self._call(batch, data)
        except IdunnoError as error:
            predicted, data = Predicted.of_error(batch.id, error), b""
        except Exception:  # without a response, the gateway's channel would stay busy for ever
            log.exception("relaying a batch failed", extra={"model": batch.model})
            predicted, data = Predicted.of_error(batch.id, InternalError(INTERNAL_ERROR)), b""
        finally:
            self._in_flight[batch.to] -= 1
        self._gateway.respond(msgspec.structs.replace(predicted, id=batch.id), data)

    async def _call(self, batch: Predict, data: bytes) -> tuple[Predicted, bytes]:
        """The node may be this one: then nothing goes over the network."""
        node = next((record.node for record in self._node.machine.roster.nodes() if record.name == batch.to), None)
        is_sent = False  # the other node waits for the end of the data
        try:
            if node is None:
                raise Unavailable(f"node {batch.to} has left the cluster")
            if self._has_volume(batch):
                await self._check_holder(batch, node)
            caller = self._node.peers.to(node, Lane.CALLS if len(data) <= BODY_BYTES_MAX else Lane.BULK)
            async with caller.open(RELAY_BATCH, batch, timeout_s=decode_request(batch.batch).left_s) as stream:
                await send_all(stream.send, data)
                is_sent = True
                await stream.end()
                content = await receive_all(stream.receive)
                predicted = await stream.response()
                self._heard_s[node] = asyncio.get_running_loop().time()
                return predicted, content
        except (NotReady, Unavailable, Exhausted, Unconfirmed) as error:
            if batch.node:
                raise Unavailable(f"node {batch.node}, which served this stream, is unavailable: {error}") from error
            return Predicted.of_error(batch.id, error, is_unsent=not is_sent), b""

    async def _check_holder(self, batch: Predict, node: NodeId) -> None:
        """Raises Unavailable unless it is there now. A batch that goes to a machine which has just
        died could not be repeated on the next holder."""
        holder = f"node {batch.to}, which holds its volume,"
        state = next((one.state for one in self._node.members() if one.node == node), "active")
        if state in ("stopped", "failed"):
            raise Unavailable(f"{holder} {'is stopped: start it' if state == 'stopped' else 'cannot be reached'}")
        volume, now_s = self._node.machine.volumes.find(batch.model), asyncio.get_running_loop().time()
        if volume is not None and volume.is_yielded:
            raise Unavailable(f"{holder} is handing it over to {volume.secondary_name}")
        if node != self._node.id and now_s > self._heard_s.get(node, -math.inf) + HEARD_S:
            try:
                await self._node.peers.to(node).call(PROBE, Empty(), timeout_s=PROBE_S)
            except IdunnoError as error:
                raise Unavailable(f"{holder} does not respond: {error}") from error

    def _has_volume(self, batch: Predict) -> bool:
        """Such a batch waits for its node's restart. It must not be in flight when the gateway or
        the connection ends, because then it could not be repeated."""
        return self._node.machine.holder_of(batch.model) is not None

    async def _serve(self, call: Call[Predict]) -> Predicted:
        """Serve a batch from another node."""
        batch = call.request
        data = await receive_all(call.receive)
        try:
            predicted, data = await self._deliver(batch, data, call)
        except (NotReady, Exhausted) as error:
            if batch.node:
                raise
            return Predicted.of_error(batch.id, error, is_unsent=True)
        await send_all(call.send, data)
        return predicted

    async def _deliver(self, batch: Predict, data: bytes, call: Call[Predict]) -> tuple[Predicted, bytes]:
        """Raises NotReady and Exhausted only before the gateway has the batch."""
        if self._gateway.is_stopping and self._has_volume(batch) and not batch.node:
            raise NotReady(f"node {self._node.name}, which holds its volume, is stopping: start it again")
        if batch.wake and not self._gateway.has_process(batch.model, batch.version):
            try:
                await self._wake(batch.model, batch.version, left_s(call))
            except NotReady as error:
                raise NotReady(f"node {self._node.machine.roster.name(self._node.id)}: {error}") from error
        return await self._gateway.send_batch(batch, data, left_s(call))


async def receive_all(receive: Callable[[], Awaitable[Item | None]]) -> bytes:
    """Read a stream to its end. Raises TooLarge."""
    parts, size = [], 0
    while (item := await receive()) is not None:
        size += len(item.body)
        if size > BYTES_MAX:
            raise TooLarge(f"a request has at most {BYTES_MAX} bytes: run a batch job with `idunno infer`")
        parts.append(bytes(item.body))
    return parts[0] if len(parts) == 1 else b"".join(parts)
