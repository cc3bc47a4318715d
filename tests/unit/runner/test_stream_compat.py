# A generator's stream, advanced as a gateway of release 0.3.0 does it.
from __future__ import annotations

import json
import sys

import msgspec
import pytest

from idunno.ipc.inference import decode_request
from tests.support.python_models import Process, serve  # noqa: F401 - a fixture

MODEL = """
closed = []
def stream(query):
    try:
        yield from ("a", "b")
        assert query
    finally:
        closed.append(query)
"""


@pytest.fixture
def step(serve):  # noqa: F811
    """Returns the lines of the response, or the code of its error."""
    server = Process(serve(MODEL).child.model()).handler._calls

    def send(step, sequence=0, queries=(1,), stream=1):
        data = json.dumps(queries).encode() if step in ("open", "try") else b""
        head = {"type": "stream", "id": 1, "kind": "json", "sizes": [len(data)], "tensors": False, "left_s": 30.0}
        head |= {"stream": stream, "step": step, "sequence": sequence, "keep_s": 60.0}
        response, parts = server.serve(decode_request(msgspec.msgpack.encode(head)), memoryview(data))
        lines = [json.loads(line) for line in b"".join(parts).splitlines()]
        assert (response.rows, response.calls) == ([len(lines)], None)
        send.is_open, send.is_streamed = bool(server), response.streamed
        return response.refused[0].code if response.refused else lines

    return send


def test_each_step_gets_its_chunk_or_the_end_also_when_it_is_repeated(step):
    assert [step("open"), step("open"), step("next", 1), step("next", 1)] == [["a"], ["a"], ["b"], ["b"]]
    assert step("open") == "model-failed"  # a late copy does not end the stream
    assert [step("next", 2), step.is_open, step("next", 2), step.is_streamed] == [[], False, [], True]


def test_a_failed_stream_never_looks_complete(step):
    assert [step("open", queries=[0]), step("next", 1)] == [["a"], ["b"]]
    assert [step("next", 2), step.is_open, step("next", 2)] == ["model-failed", False, "model-failed"]


def test_close_runs_the_generators_finally(step):
    assert [step("open", queries=[7]), step("close"), step.is_open] == [["a"], [], False]
    assert sys.modules["model"].closed == [7]


def test_several_inputs_get_an_ordinary_response_only_for_try(step):
    assert (step("try", queries=[1, 2]), step.is_streamed) == (["ab", "ab"], False)
    assert step("open", queries=[1, 2]) == "invalid-argument"
