# A request whose time ends at a node.
from __future__ import annotations

from contextlib import asynccontextmanager

import pytest

from idunno.base.errors import ConnectionLost, DeadlineExceeded
from idunno.client.serving.predictions import Predictions
from idunno.scheduler.api.calls import CHUNK_NOTE, Prediction
from idunno.wire.calls import Item


@pytest.mark.real_time
async def test_what_the_node_waited_for_is_not_hidden_by_a_second_try(tmp_path):
    said = ["it waits for memory", "node n3 has no process"]

    class Late:
        def open(self, method, request, timeout_s):
            raise DeadlineExceeded(said.pop(0))

    (tmp_path / "row.json").write_text("[[1]]")
    with pytest.raises(DeadlineExceeded, match="it waits for memory"):
        await Predictions(Late(), None, 60.0).predict("m", tmp_path / "row.json")


@pytest.mark.virtual_time
@pytest.mark.parametrize("note", [b"", CHUNK_NOTE])
async def test_a_broken_response_is_requested_again_but_a_broken_stream_is_not(note):
    items, chunks = [Item(note, b"1\n"), ConnectionLost("gone"), Item(b"", b"2\n"), None], []

    class Node:
        @asynccontextmanager
        async def open(self, method, request, timeout_s):
            yield self

        async def send(self, body): ...
        async def end(self): ...

        async def receive(self):
            if isinstance(item := items.pop(0), Exception):
                raise item
            return item

        async def response(self):
            return Prediction("m", 1, 1)

    predicting = Predictions(Node(), None, 60.0).predict("m", [1], on_chunk=chunks.append)
    if note:
        with pytest.raises(ConnectionLost):
            await predicting
        assert chunks == [1]
    else:
        assert (await predicting).outputs == [2]
