"""Responses and Messages, from the socket to a model's chat handler."""

from __future__ import annotations

import json

import pytest

from idunno.base.errors import Unavailable
from idunno.gateway.channels.channel import finish
from idunno.models.openai import COUNT_TOKENS, MESSAGES, RESPONSES, ApiError, Reply
from idunno.plugins.protocols.chat_apis import routes
from idunno.plugins.protocols.chat_apis.core import answers
from tests.unit.gateway.protocols.served_api import events, served
from tests.unit.plugins.protocols.chat_apis.support import HI, PLAIN, chunk, send

pytestmark = pytest.mark.virtual_time
both = pytest.mark.parametrize("path", [MESSAGES, RESPONSES])

USAGE = {"prompt_tokens": 9, "completion_tokens": 5, "prompt_tokens_details": {"cached_tokens": 7}}
SCHEMA, IMAGE = {"type": "object"}, "data:image/png;base64,AA=="


@pytest.fixture
def api(monkeypatch):
    return served(monkeypatch)


def piece(index, arguments, name=None, call_id=None):
    return {"index": index, "id": call_id, "function": {"name": name, "arguments": arguments}}


def completion(message, usage=USAGE, **ending):
    return Reply({"choices": [{"message": message, "finish_reason": "stop", **ending}], "usage": usage})


def ask(api, path, *steps, **body):
    ((status, headers, text),) = send(api, path, *steps, **body).answers()
    return status, json.loads(text), headers.get("idunno-note", "")


def stream(api, path, *steps, **body):
    return list(map(json.loads, events(send(api, path, *steps, Reply(), stream=True, **body))))


def text(content, kind="text"):
    return {"type": kind, "text": content, "cache_control": {"type": "ephemeral"}}


PICTURE = {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": "AA=="}}
USES = [{"type": "tool_use", "id": name, "name": "fs__read", "input": {}} for name in "ab"]
AGENTS = {
    MESSAGES: {  # the fields of Claude Code
        "system": [text("x-anthropic-billing-header: cc_version=2;"), text("one"), text("two")],
        "messages": [
            HI,
            {"role": "system", "content": "later"},
            {"role": "assistant", "content": [{"type": "thinking", "thinking": "hm"}, text("ok"), *USES]},
            {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "a", "content": [PICTURE]}]},
            {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "b", "content": "B"}]},
        ],
        "tools": [{"name": "fs__read", "input_schema": SCHEMA, "defer_loading": True}],
        "thinking": {"type": "adaptive", "display": "omitted"},
        "context_management": {"edits": [{"type": "clear_thinking_20251015", "keep": "all"}]},
        "output_config": {"effort": "high"},
        "metadata": {"user_id": "u"},
    },
    RESPONSES: {  # and of Codex
        "instructions": "one",
        "input": [
            {"role": "developer", "content": [text("two", "input_text")]},
            HI,
            {"role": "developer", "content": "later"},
            {"type": "reasoning", "content": [text("hm", "reasoning_text")], "encrypted_content": None},
            {"type": "message", "id": "m", "role": "assistant", "content": [text("ok", "output_text")]},
            {"type": "function_call", "call_id": "a", "namespace": "fs", "name": "read", "arguments": "{}"},
            {"type": "function_call", "call_id": "b", "namespace": "fs", "name": "read", "arguments": ""},
            {"type": "function_call_output", "call_id": "b", "output": "B"},
            {"type": "function_call_output", "call_id": "a", "output": [{"type": "input_image", "image_url": IMAGE}]},
        ],
        "tools": [
            {"type": "namespace", "name": "fs", "tools": [{"type": "function", "name": "read", "parameters": SCHEMA}]}
        ],
        "reasoning": {"effort": "high", "summary": "auto"},
        "include": ["reasoning.encrypted_content"],
        "max_output_tokens": 5,
        "previous_response_id": None,
        "store": False,
    },
}
ANSWER = (
    *(chunk(role="assistant"), chunk(reasoning="hm"), chunk(content="ok")),
    *(chunk(tool_calls=[piece(0, "{}", "fs__read", "c")]), chunk("stop"), {"choices": [], "usage": USAGE}),
)


@both
async def test_both_apis_give_the_same_chat_request(api, path):
    send(api, path, **AGENTS[path])
    calls = [{"id": name, "type": "function", "function": {"name": "fs__read", "arguments": "{}"}} for name in "ab"]
    assert api.calls[""].body == {
        "model": "words",
        "messages": [
            {"role": "system", "content": "one\ntwo"},
            {"role": "user", "content": "hi\nlater"},
            {"role": "assistant", "content": "ok", "reasoning_content": "hm", "tool_calls": calls},
            {"role": "tool", "tool_call_id": "a", "content": ""},
            {"role": "tool", "tool_call_id": "b", "content": "B"},
            {"role": "user", "content": [{"type": "image_url", "image_url": {"url": IMAGE}}]},
        ],
        "max_tokens": 5,
        "tools": [{"type": "function", "function": {"name": "fs__read", "description": "", "parameters": SCHEMA}}],
        "tool_choice": "auto",
        "parallel_tool_calls": True,
        "chat_template_kwargs": {"enable_thinking": True, "reasoning_effort": "high"},
    }


def damaged(value):
    """Copies with one value of another type."""
    yield from (None, 1, "x", [[]], {"type": []})
    if isinstance(value, dict):
        yield from (value | {name: other} for name in value for other in damaged(value[name]))
    elif isinstance(value, list):
        yield from ([*value[:at], other, *value[at + 1 :]] for at, item in enumerate(value) for other in damaged(item))


@both
async def test_a_wrong_type_anywhere_is_no_internal_error(api, path):
    for body in list(damaged(AGENTS[path]))[5:]:
        client = api.post(path, **PLAIN[path] | body)
        assert [status for status, *_ in client.answers()] in ([], [400]), body
        client.leave()


async def test_events_of_a_response(api):
    sent = stream(api, RESPONSES, *ANSWER, **AGENTS[RESPONSES])
    part = "output_item.added content_part.added {0}.delta {0}.done content_part.done output_item.done".format
    call = "output_item.added function_call_arguments.delta function_call_arguments.done output_item.done"
    thought = (
        "output_item.added content_part.added reasoning_summary_part.added reasoning_text.delta "
        "reasoning_summary_text.delta reasoning_text.done content_part.done reasoning_summary_text.done "
        "reasoning_summary_part.done output_item.done"
    )
    names = f"created in_progress {thought} {part('output_text')} {call} completed".split()
    assert [(event["sequence_number"], event["type"][9:]) for event in sent] == list(enumerate(names))
    response = sent[-1]["response"]
    assert response["output"] == [event["item"] for event in sent if event["type"].endswith("item.done")]
    assert response["output"][2].items() >= {"namespace": "fs", "name": "read", "call_id": "c"}.items()
    assert (response["usage"]["total_tokens"], response["usage"]["input_tokens_details"]["cached_tokens"]) == (14, 7)


async def test_events_of_a_message(api):
    sent = stream(api, MESSAGES, *ANSWER, **AGENTS[MESSAGES])
    names = [event.get("delta", {}).get("type", event["type"]).removeprefix("content_block_") for event in sent]
    blocks = "start thinking_delta signature_delta stop start text_delta stop start input_json_delta stop"
    assert " ".join(names) == f"message_start {blocks} message_delta message_stop"
    assert sent[-2]["delta"] == {"stop_reason": "tool_use", "stop_sequence": None}
    assert sent[-2]["usage"].items() >= {"input_tokens": 2, "cache_read_input_tokens": 7, "output_tokens": 5}.items()
    assert stream(api, MESSAGES, *ANSWER)[1]["content_block"]["type"] == "text"  # thinking is off by default


@pytest.mark.parametrize(
    "pieces",
    [
        [piece(0, '{"a"', "f", "1"), piece(1, "{", "g", "2"), piece(0, ":1}"), piece(1, "}")],
        [piece(0, "", "f"), piece(1, "{}", "g"), piece(0, '{"a":1}', "f")],
        [piece(0, '{"a":1}', "f", "1"), piece(0, "", "g", "2")],
    ],
)
async def test_parallel_calls_come_one_after_another(api, pieces):
    sent = stream(api, RESPONSES, *(chunk(content="\n", tool_calls=[part]) for part in pieces), chunk("tool_calls"))
    calls = sent[-1]["response"]["output"]
    assert [(call["name"], call["arguments"]) for call in calls] == [("f", '{"a":1}'), ("g", "{}")]
    assert "".join(event.get("delta", "") for event in sent) == '{"a":1}{}'
    assert calls[0]["call_id"] != calls[1]["call_id"]


@pytest.mark.parametrize(
    ("ending", "reason", "note"),
    [
        ({"stop_reason": "END"}, "stop_sequence", ""),
        ({"matched_stop": 2}, "end_turn", ""),
        ({}, "end_turn", "may be a stop sequence"),
        ({"finish_reason": "length", "usage": None}, "max_tokens", "no usage"),
        ({"finish_reason": "length"}, "model_context_window_exceeded", ""),
        ({"finish_reason": "content_filter"}, "refusal", ""),
    ],
)
async def test_stop_reasons(api, ending, reason, note):
    _, body, noted = ask(api, MESSAGES, completion({"content": "a"}, **ending), stop_sequences=["END"], max_tokens=6)
    assert (body["stop_reason"], bool(noted), note in noted) == (reason, bool(note), True)


async def test_broken_arguments_fail_unless_the_limit_has_cut_them(api):
    message = {"tool_calls": [piece(None, '{"a', "f")]}
    assert ask(api, MESSAGES, completion(message))[0] == 502
    assert ask(api, MESSAGES, completion(message, finish_reason="length"))[1]["stop_reason"] == "max_tokens"


@both
@pytest.mark.parametrize(
    "step", [ApiError("gone", 502), {"choices": 1}, chunk("abort"), None, chunk("stop", content="x" * 9)]
)
async def test_a_broken_stream_ends_with_an_error(api, path, step, monkeypatch):
    monkeypatch.setattr(answers, "CHARACTERS_MAX", 9)
    names = [event["type"] for event in stream(api, path, chunk(content="a"), step)]
    assert names[names.index("error") + 1 :] == ["response.failed"] * (path == RESPONSES)


@both
@pytest.mark.parametrize("steps", [[], [chunk(content="a")]])
async def test_a_disconnect_closes_the_handler(api, path, steps):
    send(api, path, *steps, stream=bool(steps)).leave()
    api.serve()
    api.serve()
    assert api.closed == [""]


@pytest.mark.parametrize(
    ("path", "body", "status", "words"),
    [
        (RESPONSES, {"previous_response_id": "r"}, 400, "previous_response_id"),
        (RESPONSES, {"background": True}, 400, "background"),
        (RESPONSES, {"response_format": {"type": "json_object"}}, 400, "response_format"),
        (RESPONSES, {"tools": [{"type": "web_search"}]}, 400, "'web_search' of tools[0]"),
        (RESPONSES, {"input": [{"id": "m"}]}, 400, "item_reference"),
        (RESPONSES, {"input": [{"type": "function_call_output", "call_id": "c", "output": ""}]}, 400, "no call"),
        ("responses/r/cancel", {}, 404, "nothing is stored"),
        (MESSAGES, {"max_tokens": None}, 400, "max_tokens"),
        (MESSAGES, {"mcp_servers": [{}]}, 400, "mcp_servers"),
        (MESSAGES, {"tools": [{"type": "bash_20250124"}]}, 400, "bash_20250124"),
        (MESSAGES, {"tool_choice": {"type": "any"}}, 400, "tool_choice"),
        (MESSAGES, {"messages": [HI, {"role": "assistant", "content": "a"}]}, 400, "prefill"),
        (MESSAGES, {"model": "absent"}, 404, "not_found_error"),
        (MESSAGES, {"system": [{}] * routes.BRACKETS_MAX}, 413, "request_too_large"),
    ],
)
async def test_refusals_name_their_cause(api, path, body, status, words):
    answer = ask(api, path, **body)
    assert (answer[0], answer[1].get("type")) == (status, "error" if path == MESSAGES else None)
    assert words in json.dumps(answer[1]["error"])


async def test_an_unavailable_model_is_retried_by_anthropics_clients(api):
    client = api.post(MESSAGES, **PLAIN[MESSAGES], stream=True)
    finish(*api.pending(), Unavailable("no worker"))
    ((status, headers, body),) = client.answers()
    assert (status, headers["x-should-retry"], json.loads(body)["error"]["type"]) == (503, "true", "overloaded_error")


async def test_tokens_are_counted_by_the_model_or_not_at_all(api):
    assert ask(api, COUNT_TOKENS, Reply({}, prompt_tokens=9))[1] == {"input_tokens": 9}
    assert api.calls[""].body == {"model": "words", "messages": [HI], "max_tokens": 1}
    assert ask(api, COUNT_TOKENS, ApiError("request (99 tokens) exceeds the available context size"))[1] == {
        "input_tokens": 99
    }
    for step in (Reply({}), ApiError("maximum context length is 8 tokens, but your prompt has at least 9")):
        assert ask(api, COUNT_TOKENS, step)[0] == 400


@pytest.mark.parametrize(
    "why",
    [
        "The input (9 tokens) is longer than the model's context length (8 tokens).",
        "The decoder prompt (length 9) is longer than the maximum model length of 8.",
        "`inputs` tokens + `max_new_tokens` must be <= 8. Given: 9 `inputs` tokens",
        "Input length (9 tokens) exceeds the maximum allowed length (8 tokens).",
        "the input length exceeds the context length",
    ],
)
async def test_an_overflow_gets_the_words_and_the_code_that_agents_know(api, why):
    error = ask(api, RESPONSES, ApiError(why))[1]["error"]
    assert (error["code"], error["message"]) == ("context_length_exceeded", f"prompt is too long: {why}")


async def test_a_long_name_is_no_overflow(api):
    why = "the name of a tool exceeds the maximum allowed length"
    assert ask(api, RESPONSES, ApiError(why))[1]["error"]["message"] == why


async def test_hidden_thinking_gets_a_note(api):
    assert "thinking" in ask(api, MESSAGES, completion({"reasoning": "hm"}, finish_reason="length"))[2]


@pytest.mark.parametrize("kept", ["content", "summary", "encrypted_content"])
async def test_reasoning_returns_in_any_of_its_fields(api, kept):
    answer = completion({"reasoning": "hm ü", "content": "a"})
    thought, said = ask(api, RESPONSES, answer, **AGENTS[RESPONSES])[1]["output"]
    _, body, _ = ask(api, RESPONSES, answer, input=[HI, {"type": "reasoning", kept: thought[kept]}, said, HI])
    assert api.calls[""].body["messages"][1]["reasoning_content"] == "hm ü"
    assert bool(body["output"][0].get(kept)) == (kept == "content")  # the others only on request


@pytest.mark.parametrize("arguments", [r'{"input": "a\nb"}', r'{"patch": "a\nb"}', "a\nb"])
async def test_a_custom_tool_is_a_function_of_one_string(api, arguments):
    tool = {"type": "custom", "name": "patch", "format": {"type": "grammar", "syntax": "regex", "definition": "a.b"}}
    chunks = [chunk(tool_calls=[piece(0, letter, "patch", "c")]) for letter in arguments]
    sent = stream(api, RESPONSES, *chunks, chunk("stop"), tools=[tool], tool_choice={"type": "custom", "name": "patch"})
    (call,), offered = sent[-1]["response"]["output"], api.calls[""].body["tools"][0]["function"]
    assert (offered["parameters"]["required"], offered["description"][-3:]) == (["input"], "a.b")
    assert call.items() >= {"type": "custom_tool_call", "name": "patch", "input": "a\nb"}.items()
    assert "".join(event.get("delta", "") for event in sent) == "a\nb"
    assert "grammar" in sent[-1]["note"]
    send(api, RESPONSES, input=[HI, call, {"type": "custom_tool_call_output", "call_id": "c", "output": "done"}])
    _, called, result = api.calls[""].body["messages"]
    assert json.loads(called["tool_calls"][0]["function"]["arguments"]) == {"input": "a\nb"}
    assert result == {"role": "tool", "tool_call_id": "c", "content": "done"}


async def test_an_output_without_a_call_id_finds_its_call(api):
    calls = [{"type": "function_call", "call_id": name, "name": name, "arguments": "{}"} for name in "abc"]
    outputs = [{"name": "c", "output": "C"}, {"output": "B"}, {"call_id": "a", "output": "A"}, {"output": "D"}]
    send(api, RESPONSES, input=[HI, *calls, *({"type": "function_call_output"} | one for one in outputs)])
    results = [(one.get("tool_call_id", one["role"]), one["content"][-1]) for one in api.calls[""].body["messages"][2:]]
    assert results == [("a", "A"), ("b", "B"), ("c", "C"), ("user", "D")]


@pytest.mark.parametrize(("name", "status"), [("f", 200), ("g", 502)])
async def test_only_allowed_tools_are_called(api, name, status):
    tools = [{"type": "function", "name": one} for one in "fg"]
    fields = {"tools": tools, "tool_choice": {"type": "allowed_tools", "tools": tools[:1]}}
    assert ask(api, RESPONSES, completion({"tool_calls": [piece(0, "{}", name)]}), **fields)[0] == status
