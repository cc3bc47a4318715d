# The node passes predictions to its gateway.
from __future__ import annotations

import asyncio

import pytest

from idunno.base.errors import CATCHING_UP, DeadlineExceeded, IdunnoError, NotReady, Unavailable
from idunno.gateway.control.messages import RpcControl, RpcRequest, RpcResponse
from idunno.node.gateway.predictions import GatewayRpcs, RpcPredictions
from idunno.wire.attempts import may_pass
from tests.support.fake_cluster import node_context

pytestmark = pytest.mark.virtual_time


class Gateway:
    def __init__(self):
        self.controls, self.silence_s = [], 0.0

    async def silent_s(self, probe_after_s):
        return self.silence_s

    def check_caught_up(self):
        raise NotReady(CATCHING_UP)

    async def send_rpc(self, request, data): ...

    def control_rpc(self, control):
        self.controls.append(control)

    def register(self, method, handler):
        self.handler = handler


async def test_a_client_may_retry_elsewhere_while_the_node_catches_up():
    gateway = Gateway()
    RpcPredictions(node_context(machine=None, server=gateway), gateway, GatewayRpcs(gateway))
    with pytest.raises(IdunnoError) as refused:
        await gateway.handler(None)
    assert may_pass(refused.value)


async def test_a_request_that_times_out_is_cancelled_in_the_gateway():
    gateway = Gateway()
    with pytest.raises(DeadlineExceeded):
        await GatewayRpcs(gateway).call(RpcRequest(4, "m", left_s=5.0))
    assert gateway.controls == [RpcControl(4, cancel=True)]


async def test_a_hung_gateway_sends_the_client_to_another_node():
    gateway = Gateway()
    gateway.silence_s = 60.0
    with pytest.raises(Unavailable):
        await GatewayRpcs(gateway).call(RpcRequest(4, "m", left_s=30.0))


async def test_a_chunk_is_credited_once_the_client_has_it_and_a_lost_gateway_fails_the_stream():
    gateway, taken = Gateway(), asyncio.Event()
    rpcs = GatewayRpcs(gateway)
    call = asyncio.create_task(rpcs.call(RpcRequest(4, "m", left_s=5.0), on_chunk=lambda chunk: taken.wait()))
    await asyncio.sleep(1)
    rpcs.receive(RpcResponse(4, chunk=True), b"1\n")
    await asyncio.sleep(20)
    assert gateway.controls == []
    taken.set()
    rpcs.on_gateway_exit()
    with pytest.raises(Unavailable):
        await call
    assert gateway.controls == [RpcControl(4)]
