# A model's `stream` generator, advanced step by step as the gateway does it.
from __future__ import annotations

import json
import sys
import time

import pytest

from idunno.ipc.calls import Poll, encode
from idunno.ipc.inference import CallLoad, StreamRequest
from idunno.runner.adapters import batches
from idunno.runner.interface import calls
from idunno.runner.interface.model import Expired
from idunno.runner.requests import BatchRunner
from tests.support.python_models import Process, serve  # noqa: F401 - a fixture

ENDLESS = """
closed = []
def stream(query):
    try:
        number = 0
        while True:
            yield (number := number + 1)
    finally:
        closed.append(query)
"""


class Steps:
    def __init__(self, served):
        self.server = Process(served.child.model()).handler._calls

    def __call__(self, step, arrived=0, query="q", stream=1, keep_s=60):
        """The chunk in a list, [] at the end, or the error's code and text."""
        poll = Poll({stream: arrived}) if step == "next" else Poll({}, cancelled=[stream])
        data = json.dumps([query]).encode() if step in ("open", "try") else encode(poll)
        request = StreamRequest(
            1, "json", [len(data)], False, 1e12, stream=stream, step=step, keep_s=keep_s, reads_progress=True
        )
        self.response, parts = self.server.serve(request, memoryview(data))
        if self.response.refused:
            return f"{self.response.refused[0].code}: {self.response.refused[0].text}"
        lines = [json.loads(line) for line in b"".join(parts).splitlines()]
        if not self.response.streamed:
            return lines
        progress = lines[0][0] if lines[0] else {}
        if failure := progress.get("ending", {}).get("failure"):
            return f"model-failed: {failure['message']}"
        return "lost" if progress.get("is_lost") else progress.get("events", [])

    def all(self, query):
        chunks = self("open", query=query)
        while more := self("next", len(chunks)):
            chunks += more
        return chunks


@pytest.mark.parametrize(
    ("source", "query", "chunks", "whole"),
    [
        ("def stream(query: str):\n yield from query", "añ", ["a", "ñ"], "añ"),
        ("def stream(query):\n yield from query.items()", {"a": 1}, [["a", 1]], [["a", 1]]),
        ("def stream(query):\n yield None\n yield ''\n yield 0", 1, [None, "", 0], [None, "", 0]),
        ("def stream(query: np.ndarray):\n yield query * 2\n yield query.sum()", [1, 2], [[2, 4], 3], [[2, 4], 3]),
        ("def load(): return str.upper\ndef stream(model, query: str):\n yield model(query)", "a", ["A"], "A"),
        ("def load(): return 2\ndef stream(text: str, model):\n yield text * model", "a", ["aa"], "aa"),
        ("import asyncio\nasync def stream(query):\n await asyncio.sleep(0)\n yield query", 5, [5], [5]),
        ("def predict(batch: list[str]): return batch\ndef stream(query):\n yield len(query)", "abc", [3], "abc"),
        (
            "def predict(batch: pd.DataFrame): return [1] * len(batch)\ndef stream(query):\n yield query['a']",
            {"a": 7},
            [7],
            1,
        ),
    ],
)
def test_a_generator_gets_one_input_and_jobs_get_the_whole_output(serve, source, query, chunks, whole):  # noqa: F811
    served = serve(source)
    assert served.signature.streams
    assert Steps(served).all(query) == chunks
    assert served([query]) == [whole]


@pytest.mark.parametrize("helper", ["stream = print", "def stream(a, b, c):\n yield", "def stream(a): return [a]"])
def test_a_helper_with_that_name_does_not_make_a_model_stream(serve, helper):  # noqa: F811
    served = serve(f"{helper}\ndef predict(batch: list): return batch")
    assert not served.signature.streams
    assert Steps(served)("open").startswith("invalid-argument")
    assert Steps(served)("try", query=4) == [4]


def test_a_stream_function_that_does_not_yield_is_refused_at_deploy(serve):  # noqa: F811
    with pytest.raises(ValueError, match="yield"):
        serve("def stream(query): return [query]")


def test_an_asynchronous_generator_keeps_its_context_and_can_be_closed(serve):  # noqa: F811
    step = Steps(
        serve("""
        import asyncio, contextvars
        user, closed = contextvars.ContextVar("user"), []
        async def stream(query):
            token = user.set(query)
            try:
                yield 0
                if query == "cancel":
                    raise asyncio.CancelledError
                yield user.get()
            finally:
                user.reset(token)
                closed.append(query)
        """)
    )
    assert [step("open", query=query, stream=at) for at, query in enumerate(("a", "b", "cancel"))] == [[0]] * 3
    assert [step("next", 1, stream=0), step("next", 2, stream=0), step("close", stream=1)] == [["a"], [], []]
    assert step("next", 1, stream=2).startswith("model-failed")
    assert sys.modules["model"].closed == ["a", "b", "cancel"]


def test_an_ordinary_request_to_an_endless_stream_ends_at_its_deadline(serve):  # noqa: F811
    model, steps = serve(ENDLESS).child.model(), iter(range(3))

    def heartbeat(now_s):
        if next(steps, None) is None:
            raise Expired(model.policy)

    process = Process(model)
    process.handler._run_batch = BatchRunner(lambda: model, heartbeat).run
    assert process(["q"]) == ["deadline-exceeded"]
    assert sys.modules["model"].closed == ["q"]


def test_a_generator_makes_one_chunk_for_each_poll_also_if_a_step_is_repeated_or_late(serve):  # noqa: F811
    step = Steps(serve(ENDLESS))
    assert [step("open"), step("open"), step("next", 1), step("next", 1), step("next", 2)] == [[1], [1], [2], [2], [3]]
    assert [step("open"), step("next", 1), step("next", 3)] == [[], [], [4]]
    assert step("next", 1, stream=2) == "lost"


def test_the_end_of_a_stream_is_kept_until_it_has_arrived_and_only_chunks_count_as_load(serve):  # noqa: F811
    step = Steps(serve("def stream(query):\n yield 1\n assert query"))
    assert (step("open"), step.response.calls) == ([1], CallLoad([], 0, 0, chunks=1))
    assert [step("next", 1), step("next", 1), step.response.calls] == [[], [], CallLoad([], 0, 0)]
    step("close")
    assert not step.server
    assert step("open", query=0, stream=2) == [1]
    assert all("AssertionError" in step("next", 1, stream=2) for _ in range(2))


def test_a_generator_is_closed_on_request_or_when_its_gateway_is_silent(serve, monkeypatch):  # noqa: F811
    monkeypatch.setattr(calls, "CALLS_MAX", 3)
    step = Steps(serve(ENDLESS))
    for number, keep_s in enumerate((60, 60, 200)):
        step("open", query=number, stream=number, keep_s=keep_s)
    assert step("open", stream=9).startswith("exhausted")
    assert step("open", stream=0) == [1]  # a retry needs no room
    assert step("close", stream=1) == []
    step.server.expire(time.monotonic() + 100)
    assert sys.modules["model"].closed == [1, 0]
    assert step("next", 1, stream=2) == [2]


@pytest.mark.parametrize(("chunk", "cause"), [("object()", "JSON"), ("'x' * 200", "MiB"), ("1 / 0", "line 4")])
def test_a_bad_chunk_fails_its_stream_only(serve, monkeypatch, chunk, cause):  # noqa: F811
    monkeypatch.setattr(batches, "CHUNK_BYTES_MAX", 100)
    step = Steps(serve(f"def stream(query):\n yield 'fine' if query else {chunk}"))
    assert cause in step("open", query=0)
    assert step.all(1) == ["fine"]
