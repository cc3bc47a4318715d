# Large requests of the Open Inference Protocol, which a process beside the gateway reads.
from __future__ import annotations

import asyncio
import json
import struct
import sys
from typing import Any

import pytest

from idunno.base.errors import InvalidArgument
from idunno.gateway.inference.core.request import ModelRoute
from idunno.gateway.reader_process import ReaderProcess
from idunno.plugins.protocols.oip.core import requests as oip
from tests.support.fake_gateway import World
from tests.support.fake_models import DIGITS, WORDS
from tests.support.worker import until

IMAGE = {"name": "image", "shape": [2, 1, 2, 2], "datatype": "FP32"}


@pytest.mark.slow
async def test_others_are_served_while_a_large_request_is_read_and_it_gets_the_same_answer() -> None:
    reader = ReaderProcess()
    world = World(read_large=reader.read)
    more = {"id": "mine", "outputs": [{"name": "label", "parameters": {"binary_data": True}}, {"name": "scores"}]}
    classes = {"name": "scores", "parameters": {"classification": 2}}
    asked: list[tuple[str, dict[str, Any]]] = [
        ("digits", {"inputs": [IMAGE | {"data": list(range(8))}], **more}),
        ("digits", {"inputs": [IMAGE | {"data": [1]}]}),
        ("digits", {"inputs": [IMAGE | {"data": list(range(8))}], "outputs": [classes]}),
        ("words", {"inputs": [{"name": "text", "shape": [1, 1], "datatype": "BYTES", "data": ["a"]}]}),
    ]
    try:
        for model, request in asked:
            world.client.transport.written.clear()
            before, small = len(world.predictions.asked), json.dumps(request).encode()
            world.send("POST", f"/v2/models/{model}/infer", small + b" " * oip.QUICK_BYTES)
            assert len(world.predictions.asked) == before
            world.send("POST", f"/v2/models/{model}/infer", small)
            await until(lambda: len(world.client.answers()) == 2)
            first, second = world.client.answers()
            assert (first[0], first[2]) == (second[0], second[2])
        await reader.close()  # so the next one must wait
        before = len(world.predictions.asked)
        world.send("POST", "/v2/models/words/infer", small + b" " * oip.QUICK_BYTES)
        await asyncio.sleep(0)
        world.client.leave()
        await until(lambda: not reader._lock.locked())
        assert (len(world.predictions.asked), world.site.memory.used) == (before, 0)
    finally:
        await reader.close()


def test_only_tensors_that_go_on_as_they_are_are_quick() -> None:
    def is_quick(signature: Any, tensor: dict[str, Any]) -> bool:
        head = json.dumps({"inputs": [tensor | {"parameters": {"binary_data_size": 32}}]}).encode()
        reader = oip.Reader(ModelRoute(model="m", version=1, state="deployed", signature=signature))
        return reader.is_quick(head + struct.pack("<8f", *range(8)), len(head))

    assert is_quick(DIGITS, IMAGE)
    assert not is_quick(DIGITS, IMAGE | {"datatype": "BYTES"})
    assert not is_quick(WORDS, IMAGE)
    assert not is_quick(None, IMAGE)


def test_a_small_request_cannot_make_a_million_empty_lists() -> None:
    body = json.dumps({"inputs": [IMAGE | {"shape": [1, 10**6, 0], "data": []}]}).encode()
    with pytest.raises(InvalidArgument, match="has no values"):
        oip.Reader(ModelRoute(model="m", version=1, state="deployed")).read(body, None)


def test_a_connection_that_stays_open_does_not_keep_its_last_body() -> None:
    world = World()
    bodies = []
    world.site.router = lambda _: lambda request: (bodies.append(request.body), request.respond(b"{}"))
    world.send("POST", "/", b"x" * 1000)
    references = sys.getrefcount(bodies[0])
    assert references == 2  # the list's and the argument
