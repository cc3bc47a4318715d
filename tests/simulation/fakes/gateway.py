# What stands for a node's gateway, as far as durable requests need it.
#
# Rule 1: it never gives the same answer twice. So a checker can tell when a request that was
#         computed again has got a second answer.
from __future__ import annotations

import asyncio
import random

import msgspec

from idunno.features.durable.service import DurableRequests
from idunno.node.node import Node
from idunno.scheduler.api.calls import PREDICT, PredictFile, Prediction
from idunno.sdfs.client.file_client import FileClient
from idunno.wire.calls import Call
from tests.simulation.fakes.models import answer_to

ANSWER_S = 1.5
"""At most. It is long, so that faults often strike between the question and its stored answer."""


def answer_durable_requests(node: Node, offload, rng: random.Random) -> None:
    """Give the node the shipped service, which it makes only if it has a gateway."""

    async def predict(call: Call[PredictFile]) -> Prediction:
        content = b""
        while (item := await call.receive()) is not None:
            content += bytes(item.body)
        await asyncio.sleep(ANSWER_S * rng.random())
        # As long as the request, so that some answers are too large for the log.
        await call.send(msgspec.json.encode([answer_to(content), rng.randbytes(8 + len(content) // 2).hex()]))
        return Prediction(call.request.model, 1, 1)

    node.server.register(PREDICT, predict)
    files = FileClient(lambda: node.local, offload=offload, rng=rng)
    node.requests = DurableRequests(node.me, node.coordinator, node.applier, node.peers.to(node.me), files)
