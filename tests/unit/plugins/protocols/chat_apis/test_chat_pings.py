"""Streams of a model that is silent, as while it reads a long prompt."""

from __future__ import annotations

import asyncio
import json

import pytest

from idunno.models.openai import CHAT, MESSAGES, RESPONSES, ApiError, Reply
from tests.unit.gateway.protocols.served_api import events, new_process, served
from tests.unit.plugins.protocols.chat_apis.support import chunk, send

pytestmark = [pytest.mark.virtual_time, pytest.mark.parametrize("path", [CHAT, MESSAGES, RESPONSES])]


@pytest.fixture
def api(monkeypatch):
    monkeypatch.setattr("idunno.runner.calls.GATHER_S", 0)
    return served(monkeypatch)


async def wait(api, seconds, *steps):
    api.feed(*steps)
    for _ in range(seconds):
        api.serve()
        api.now += 1
        await asyncio.sleep(1)


async def test_a_silent_stream_begins_after_15_s_and_gets_events(api, path):
    client = send(api, path, stream=True)
    await wait(api, 14)
    assert not client.transport.written
    await wait(api, 2)
    assert client.transport.written.startswith(b"HTTP/1.1 200")
    for steps in ([], [chunk(content="hello") | {"id": "theirs"}]):
        await wait(api, 1, *steps)
        count = len(events(client))
        await wait(api, 10)
        assert len(events(client)) > count
        assert "hello" not in events(client)[-1]
    await wait(api, 30, chunk("stop"), Reply())
    *sent, last = events(client)
    assert {CHAT: "[DONE]", MESSAGES: "message_stop", RESPONSES: "response.completed"}[path] in last
    assert len({json.loads(event).get("id") for event in sent}) == 1
    (past,) = api.models.history.last("n1")
    assert f"x-request-id: {past.request}\r\n".encode() in client.transport.written
    assert api.models.endpoint("words").stats.first_token_s > 25  # a ping is no token


async def test_a_stream_that_has_begun_by_itself_gets_events_as_soon(api, path):
    client = send(api, path, chunk(role="assistant"), stream=True)
    count = len(events(client))
    await wait(api, 6)
    assert len(events(client)) == count + 1


async def test_after_pings_a_new_process_answers_with_its_note_and_one_role(api, path):
    client = send(api, path, stream=True)
    await wait(api, 22)
    api.process = new_process()
    choices = [{"index": index, "delta": {"role": "assistant"}} for index in (0, 1)]
    await wait(api, 5, {"choices": choices, "note": "repaired"}, chunk("stop"), Reply(note="repaired"))
    sent = [json.loads(event) for event in events(client) if event != "[DONE]"]
    assert any("repaired" in event.get("note", "") for event in sent)
    assert "assistant" in str(sent[0]) or path == RESPONSES
    roles = [one["index"] for event in sent for one in event.get("choices", ()) if "role" in one["delta"]]
    assert roles == ([0, 1] if path == CHAT else [])


async def test_an_error_after_early_headers_is_an_event(api, path):
    client = send(api, path, stream=True)
    await wait(api, 16)
    await wait(api, 10, ApiError("full", code="context_length_exceeded"))
    last = json.loads(events(client)[-1])
    error = last.get("response", last)["error"]
    assert "prompt is too long" in error["message"] if path == MESSAGES else error["code"] == "context_length_exceeded"
    assert client.transport.written.endswith(b"\r\n0\r\n\r\n")


@pytest.mark.parametrize(("stream", "seconds"), [(True, 14), (False, 20)])
async def test_other_errors_keep_their_status(api, path, stream, seconds):
    client = send(api, path, stream=stream)
    await wait(api, seconds)
    await wait(api, 10, ApiError("no"))
    assert [status for status, *_ in client.answers()] == [400]


async def test_a_client_that_leaves_after_a_ping_cancels_its_request(api, path):
    client = send(api, path, stream=True)
    await wait(api, 16)
    client.leave()
    await wait(api, 2)
    assert api.closed == [""]
