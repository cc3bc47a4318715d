"""Chats with servers that ignore or refuse a part of the request, streamed and not."""

from __future__ import annotations

import json
import time
from types import SimpleNamespace

import msgspec
import pytest

from idunno.models.kinds import upstream
from idunno.models.kinds.repositories import Choices
from idunno.runner.load import load_model
from idunno.runtimes.common.conversations import NO_IMAGE
from tests.support.samples.openai_servers import Server, chunk, event
from tests.unit.runtimes.conversations import HI, IMAGE, IN_TURN, MORE, PARALLEL, calls, result
from tests.unit.runtimes.upstream_calls import ask

GET, GET_ALL = TOOLS = [{"type": "function", "function": {"name": name}} for name in ("get", "get_all")]
THOUGHT = {"role": "assistant", "content": "a", "reasoning_content": "hm"}


@pytest.fixture(scope="module")
def registered(tmp_path_factory):
    folder = tmp_path_factory.mktemp("upstream")
    with Server() as server:
        settings = upstream.of_source(f"openai:{server.address}", Choices())
        (folder / upstream.FILE).write_bytes(msgspec.json.encode(settings))
        yield server, load_model("upstream", str(folder), 1, None)


def reply(exchange, names, text, reason):
    """As from Ollama, all streamed calls have the same index."""
    made = [{"index": 0, "id": name, "function": {"name": name, "arguments": "{}"}} for name in names]
    if not exchange.body["stream"]:
        return exchange.json({"choices": [{"message": {"content": text, "tool_calls": made}, "finish_reason": reason}]})
    choices = [{"delta": {"content": letter}} for letter in text]
    for call in made:
        pieces = call | {"function": {"name": call["id"]}}, {"index": 0, "function": {"arguments": "{}"}}
        choices += [{"delta": {"tool_calls": [piece]}} for piece in pieces]
    choices.append({"delta": {}, "finish_reason": reason})
    return exchange.stream(*(event({"choices": [one]}) for one in choices), event(b"[DONE]"))


@pytest.fixture(params=[False, True], ids=["whole", "streamed"])
def chat(registered, request):
    server, model = registered

    def send(names=(), text="ok", reason=None, refuses=lambda body: "", status=400, **body):
        def respond(exchange):
            if why := refuses(exchange.body):
                return exchange.json({"error": {"message": why}}, status)
            return reply(exchange, names, text, reason or ("tool_calls" if names else "stop"))

        server.respond, server.seen = respond, []
        events, ending = ask(model, stream=request.param, **body)
        got = SimpleNamespace(sent=[one[2] for one in server.seen], note=ending.note, failure=ending.failure)
        if not ending.failure:
            choices = [one["choices"][0] for one in events or [json.loads(bytes(ending.json))]]
            pieces = [piece for one in choices for piece in one.get("delta", one.get("message")).get("tool_calls", ())]
            got.calls = "".join(text for piece in pieces for text in piece["function"].values())
            got.reason = choices[-1]["finish_reason"]
            assert not events or ending.note == "".join(one.get("note", "") for one in events)
        return got

    return send


@pytest.mark.parametrize(
    ("fields", "offered", "passed"),
    [
        ({"tool_choice": "none"}, None, ""),
        ({"parallel_tool_calls": False}, TOOLS, "get{}"),
        ({"tool_choice": "required"}, TOOLS, "get{}get_all{}"),
        ({"tool_choice": GET_ALL, "parallel_tool_calls": False}, [GET_ALL], "get_all{}"),
        ({"tool_choice": {"type": "allowed_tools", "allowed_tools": {"mode": "auto", "tools": [GET]}}}, [GET], "get{}"),
    ],
)
def test_forbidden_calls_are_left_out(chat, fields, offered, passed):
    got = chat(["get", "get_all", "other"], tools=TOOLS, **fields)
    assert (got.sent[0].get("tools"), got.calls, got.reason) == (offered, passed, "tool_calls" if passed else "stop")
    assert got.note


@pytest.mark.parametrize(
    ("fields", "right"),
    [
        ({"tool_choice": "required"}, {"names": ["get", "get_all"]}),
        ({"tool_choice": GET}, {"names": ["get"]}),
        ({"response_format": {"type": "json_object"}}, {"text": "{}"}),
    ],
)
def test_what_a_whole_response_lacks_is_reported(chat, fields, right):
    notes = [chat(tools=TOOLS, **fields, **answer).note for answer in ({}, right, {"reason": "length"})]
    assert list(map(bool, notes)) == [True, False, False]


@pytest.mark.parametrize(("thinks", "effort"), [(False, "none"), (True, "low")])
def test_reasoning_is_sent_in_both_spellings(chat, thinks, effort):
    variables = {"enable_thinking": thinks, "reasoning_effort": "low"}
    (sent,) = chat(messages=[HI, THOUGHT, HI], chat_template_kwargs=variables).sent
    assert (sent["reasoning_effort"], sent["chat_template_kwargs"]) == (effort, variables)
    assert sent["messages"] == [HI, THOUGHT | {"reasoning": "hm"}, HI]


@pytest.mark.parametrize(
    ("refused", "why"),
    [
        ({"reasoning_effort"}, '"llama3" does not support thinking'),
        ({"reasoning_effort"}, "unknown field reasoning_effort"),
        ({"chat_template_kwargs"}, "unknown field chat_template_kwargs"),
        ({"reasoning"}, "messages.1.reasoning: extra inputs are not permitted"),
        ({"reasoning_content"}, "property 'reasoning_content' is unsupported"),
        ({"reasoning"}, [{"loc": ["messages", 1, "reasoning"], "input": "Perhaps the prompt is too long."}]),
        ({"reasoning_content"}, {"detail": [{"loc": ["reasoning_content"], "input": "A template takes effort."}]}),
        ({"reasoning", "reasoning_effort"}, "bad request"),
    ],
)
@pytest.mark.sampled
def test_only_a_refused_spelling_is_left_out(chat, refused, why):
    def fields(body):
        return {*body, *body["messages"][1]}

    asked = {"messages": [HI, THOUGHT, HI], "chat_template_kwargs": {"reasoning_effort": "high"}}
    got = chat(**asked, refuses=lambda body: refused & fields(body) and why)
    assert fields(got.sent[0]) - fields(got.sent[-1]) == refused
    assert got.note


@pytest.mark.parametrize(
    ("asked", "status", "why", "used"),
    [
        ("max", 400, 'invalid reasoning value: max (must be "high", "medium", "low", or "none")', "high"),
        ("high", 500, "Jinja Exception: the effort is one of low, medium and xhigh", "xhigh"),
    ],
)
def test_a_refused_effort_becomes_one_that_the_server_names(chat, asked, status, why, used):
    variables = {"reasoning_effort": asked}
    got = chat(chat_template_kwargs=variables, status=status, refuses=lambda body: f"'{asked}'" in str(body) and why)
    assert [body["reasoning_effort"] for body in got.sent] == [asked, used]
    assert used in got.note


@pytest.mark.parametrize(
    ("sent", "why", "meant"),
    [
        (PARALLEL, "only single tool-calls are supported", IN_TURN),
        ([*PARALLEL, MORE], "unexpected role 'user' after role 'tool'", [*PARALLEL[:3], result("a", "rain\n\nmore")]),
        ([result("a", IMAGE)], "not a multimodal model", [result("a", [{"type": "text", "text": NO_IMAGE}])]),
        ([calls("a", "[1]")], "", [calls("a", '{"invalid_arguments":"[1]"}')]),
    ],
)
def test_a_refused_conversation_is_rewritten(chat, sent, why, meant):
    got = chat(messages=sent, refuses=lambda body: body["messages"] == sent and why)
    assert (got.sent[-1]["messages"], bool(got.note)) == (meant, True)


@pytest.mark.parametrize(
    ("why", "limit"),
    [
        ("'max_tokens' is too large: 900. The maximum context length is 800 and your request has 50 input tokens", 750),
        ("maximum context length is 800 tokens. You requested 950 (50 in the messages, 900 in the completion)", 750),
        ("maximum context length of 800 tokens: 50 tokens from the input messages and 900 for the completion", 750),
        ("`inputs` tokens + `max_new_tokens` must be <= 800. Given: 50 `inputs` tokens", 750),
        ("maximum context length is 920. You requested 900 output tokens, with at least 21 input tokens", None),
        ("max_tokens is too large: the maximum context length is 2,750 and your request has 2,000 input tokens", 750),
        ("You passed 21 input tokens and requested 900 output tokens, with a maximum input length of 20", None),
        ("The maximum context length is 800 tokens, but you requested 950", None),
        ("input length and `max_tokens` exceed context limit: 50 + 900 > 800", None),
        ("max_tokens=900 cannot be greater than max_model_len=800", None),
    ],
)
@pytest.mark.parametrize("name", ["max_tokens", "max_completion_tokens"])
@pytest.mark.sampled
def test_a_limit_beyond_the_free_context_is_lowered(chat, why, limit, name):
    got = chat(**{name: 900}, refuses=lambda body: body.get("max_tokens", 0) > 750 and why)
    assert ([body.get("max_tokens") for body in got.sent], bool(got.note)) == ([900, limit], True)


@pytest.mark.parametrize(
    ("messages", "why"),
    [
        (
            PARALLEL,
            "maximum context length is 800 tokens. You requested 809 (800 in the messages, 9 in the completion)",
        ),
        (PARALLEL, "The input (900 tokens) is longer than the model's context length (800 tokens)"),
        (PARALLEL, "max_tokens must be at least 16"),
        ([{"role": "user", "content": IMAGE}], "not a multimodal model"),
        ([{"tool_calls": 1}], "the template needs a role"),
    ],
)
def test_other_refusals_are_passed_on(chat, messages, why):
    got = chat(messages=messages, max_tokens=9, refuses=lambda body: why)
    assert (len(got.sent), got.failure.status, why in got.failure.message) == (1, 400, True)


def test_the_image_of_a_result_gives_way_if_the_user_may_not_follow_a_tool(chat):
    why = "unexpected role 'user' after role 'tool'"
    got = chat(messages=[*IN_TURN[:3], HI | {"content": IMAGE}], refuses=lambda body: body["messages"][3:] and why)
    assert got.sent[-1]["messages"] == [*IN_TURN[:2], result("a", f"rain\n\n{NO_IMAGE}")]


@pytest.mark.parametrize("words", ["max_", "only text ", "While executing a at line "])
@pytest.mark.sampled
def test_a_long_refusal_is_read_quickly(chat, words):
    began_s = time.process_time()
    assert chat(refuses=lambda body: words * (60_000 // len(words))).failure.status == 400
    assert time.process_time() - began_s < 0.5


def test_a_stream_that_has_begun_is_not_sent_again(registered):
    server, model = registered
    failure = {"error": {"code": 400, "message": "max_tokens is too large"}}
    server.respond = lambda exchange: exchange.stream(event(chunk("a")), event(failure))
    events, ending = ask(model, stream=True, max_tokens=9)
    assert (len(events), ending.failure.status) == (1, 400)
