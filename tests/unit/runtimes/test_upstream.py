# Servers that the user runs, as a model: against servers on loopback that misbehave on request.
from __future__ import annotations

import base64
import json
import struct
import threading
from contextlib import ExitStack
from pathlib import Path

import msgspec
import pytest

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.gateway.http import forms
from idunno.models.kinds import find_model, upstream
from idunno.models.kinds.repositories import Choices
from idunno.models.openai import CHAT, EMBEDDINGS, RERANK, TRANSCRIPTIONS
from idunno.runner.interface.calls import Calls
from idunno.runner.interface.model import handler_of
from idunno.runner.load import load_model
from idunno.runtimes.upstream import relay
from idunno.runtimes.upstream.balance import PAUSE_S, Balance
from idunno.runtimes.upstream.responses import Events
from tests.support.gguf import conversation
from tests.support.python_models import Process
from tests.support.samples.openai_servers import USAGE, Server, chunk, event
from tests.unit.runtimes.upstream_calls import HELLO, advance, ask

KEY, VARIABLE = "sk-very/secret", "IDUNNO_UPSTREAM_KEY_TEST"


@pytest.fixture
def servers():
    with ExitStack() as stack:
        yield [stack.enter_context(Server(name, KEY)) for name in "ab"]


@pytest.fixture
def load(tmp_path, monkeypatch):
    monkeypatch.setenv(VARIABLE, KEY)

    def loaded(servers, task="", signature=None, **options):
        source = "openai:" + ",".join(one.address for one in servers)
        settings = upstream.of_source(source, Choices.of(task, "", {"key_env": VARIABLE} | options))
        (tmp_path / upstream.FILE).write_bytes(msgspec.json.encode(settings))
        model = load_model("upstream", str(tmp_path), 1, signature)
        for one in servers:
            one.seen.clear()
        return model

    return loaded


def answer(model, *args, **body):
    ending = ask(model, *args, **body)[1]
    assert ending.failure is None
    return json.loads(bytes(ending.json))


def said(model):
    return answer(model)["choices"][0]["message"]["content"]


@pytest.mark.parametrize(
    "address",
    [
        *("", "gpu1:8000", "ftp://gpu1/v1", "file:///v1", "http://me:hunter2@gpu1/v1", "http://gpu1/v1?key=hunter2"),
        *("http://gpu1/v1#x", "http://gpu1:0/v1", "http://gpu1:70000", "http://gpu1/v1\r\nX: y", "http://gpü/v1"),
    ],
)
def test_a_bad_address_is_refused_and_not_quoted(address):
    with pytest.raises(InvalidArgument, match="address 2 must look like") as raised:
        upstream.of_source(f"openai:http://good/v1,{address}", Choices())
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("name", ["HOME", "IDUNNO_PASSPHRASE", "IDUNNO_UPSTREAM_KEYS", "sk-hunter2"])
def test_only_variables_with_the_prefix_can_be_named(name):
    with pytest.raises(InvalidArgument, match="key_env must name") as raised:
        upstream.decode(json.dumps({"addresses": ["http://gpu1"], "key_env": name}).encode())
    assert name not in str(raised.value)


def test_addresses_are_read_with_their_defaults():
    assert upstream.read_address("https://[::1]/") == (True, "::1", 443, "[::1]", "/v1")
    assert upstream.read_address("http://gpu_1:81/api/v3/") == (False, "gpu_1", 81, "gpu_1:81", "/api/v3")


def test_no_file_is_recognised_as_servers(tmp_path):
    (tmp_path / upstream.FILE).write_text('{"addresses": ["http://gpu1"]}')
    for path in (tmp_path, tmp_path / upstream.FILE):
        with pytest.raises(InvalidArgument):
            find_model(path)
    assert not upstream.is_source(Path("openai:http://gpu1"))


def test_the_first_load_says_what_is_wrong_and_later_ones_contact_nobody(servers, load):
    a, b = servers
    signature = load(servers).signature
    with pytest.raises(ModelFailed, match="server 1 of 2 has no model other: it has theirs"):
        load(servers, model="other")
    b.models = ["other"]
    with pytest.raises(ModelFailed, match="--option model=NAME among those there: other, theirs"):
        load(servers)
    a.key = "another key"
    with pytest.raises(ModelFailed, match=r"the server refuses idunno's key \(401\)"):
        load([a])
    a.__exit__()
    with pytest.raises(ModelFailed, match=r"^server 1 of 2 is unreachable \(connection refused\)$"):
        load(servers)
    assert said(load(servers, signature=signature)) == "from b"
    assert b.seen[0][2]["model"] == "theirs"


def test_a_model_without_a_chat_template_serves_completions(servers, load):
    def respond(it):
        if it.path == "/v1/completions":
            return it.json({"choices": [{"text": it.body["prompt"] + "!", "finish_reason": "stop"}], "usage": USAGE})
        return it.json({"error": {"message": "you must provide a chat template"}}, 400)

    servers[0].respond = respond
    with pytest.raises(ModelFailed, match="--task completions"):
        load(servers[:1])
    model = load(servers[:1], "completions")
    assert model.signature.endpoints == ("completions",)
    assert answer(model, "completions", prompt="hi")["choices"][0]["text"] == "hi!"
    assert Process(model)(["hi"])[0][0]["text"] == "hi!"


@pytest.mark.parametrize("asked", ["max_tokens", "max_completion_tokens"])
@pytest.mark.parametrize(
    ("obeyed", "status"), [("max_tokens", 200), ("max_completion_tokens", 200), ("max_completion_tokens", 400)]
)
def test_a_limit_of_tokens_gets_the_name_that_the_server_obeys(servers, load, obeyed, status, asked):
    def respond(it):
        usage = {"completion_tokens": it.body.get(obeyed, 500)}
        it.json({"choices": [], "usage": usage}, 200 if obeyed in it.body else status)

    servers[0].respond = respond
    model = load(servers[:1], signature=load(servers[:1]).signature)
    assert ask(model, **{asked: 7})[1].completion_tokens == 7
    assert servers[0].seen[0][2].keys() == {"model", "messages", obeyed}


def test_of_two_limits_the_new_one_wins(servers, load):
    ask(load(servers[:1]), "completions", prompt="hi", max_tokens=9, max_completion_tokens=7)
    assert servers[0].seen[0][2] == {"model": "theirs", "prompt": "hi", "max_tokens": 7}


def test_the_parts_of_a_batch_are_in_the_server_together(servers, load):
    model, together = load(servers[:1], "embeddings", batch_requests=3), threading.Barrier(3, timeout=10)
    servers[0].respond = lambda it: (together.wait(), it.usual())
    texts = ["a" * length for length in range(1, 97)]
    assert [vector[0] for vector in model.inner.predictor.predict(texts)] == list(range(1, 97))


def test_only_the_name_changes_and_the_connection_is_reused(servers, load):
    model = load(servers[:1])
    _, ending = ask(model, top_k=3, Model="another")
    assert (json.loads(bytes(ending.json))["model"], ending.prompt_tokens, ending.completion_tokens) == ("ours", 3, 2)
    path, headers, body = servers[0].seen[0]
    assert (path, body) == ("/v1/chat/completions", HELLO | {"model": "theirs", "top_k": 3})
    assert headers["Authorization"] == f"Bearer {KEY}"
    ask(model, stream=True)
    ask(model)
    assert len(servers[0].connections) == 1


@pytest.mark.parametrize("asked", [False, True])
def test_a_stream_is_counted_and_has_usage_only_on_request(servers, load, asked):
    events, ending = ask(load(servers[:1]), stream=True, stream_options={"include_usage": asked})
    usage = [{"choices": [], "usage": USAGE}] * asked
    assert events == [one | {"model": "ours"} for one in (chunk("from "), chunk("a"), *usage)]
    assert (ending.failure, ending.prompt_tokens, ending.completion_tokens) == (None, 3, 2)


@pytest.mark.parametrize("end", [b"\n", b"\r\n", b"\r"])
def test_events_are_parsed_wherever_they_are_split(end):
    content = b": ping\n\ndata:1\n\ndata:\n\nid: 7\ndata: 2\ndata: 3\n\nevent: error\ndata: 4\n\nerror: 5\n\ndata: cut"
    content = content.replace(b"\n", end)
    for size in (1, 2, 3, 1000):
        parser = Events()
        found = [one for at in range(0, len(content), size) for one in parser.feed(content[at : at + size])]
        assert found == [(b"1", False), (b"2\n3", False), (b"4", True), (b"5", True)]


BEGUN = event(chunk("x"))


@pytest.mark.parametrize(
    ("respond", "status", "message"),
    [
        (lambda it: it.stream(BEGUN), 502, "without [DONE]"),
        (lambda it: (it.stream(BEGUN, ends=False), it.drop()), 502, "closed the connection"),
        (lambda it: it.stream(BEGUN, event({"error": {"message": "no memory", "code": 503}})), 503, "no memory"),
        (lambda it: it.stream(BEGUN, b"event: error\ndata: no memory\n\n"), 502, "no memory"),
        (lambda it: it.stream(BEGUN, event(b"[1]")), 502, "not a JSON object"),
        (lambda it: it.stream(BEGUN, b"data: " + b"x" * 2_000_000), 502, "more than 1 MiB"),
    ],
)
@pytest.mark.sampled
def test_a_stream_that_has_begun_fails_and_is_not_repeated(servers, load, respond, status, message):
    model = load(servers)
    servers[0].respond = respond
    events, ending = ask(model, stream=True)
    assert (len(events), ending.failure.status, servers[1].seen) == (1, status, [])
    assert message in ending.failure.message


@pytest.mark.parametrize(
    ("respond", "status", "code"),
    [
        (lambda it: it.json({"error": {"message": "full", "code": "busy"}}, 429), 429, "busy"),
        (lambda it: it.send(b"<html>", 503), 503, None),
        (lambda it: it.json({"error": "no such model"}, 404), 404, None),
        (lambda it: it.send(b"", 403), 502, "upstream_refused"),
        (lambda it: it.send(b"", 307, Location=it.server.address + "/elsewhere"), 502, "upstream_failed"),
        (lambda it: it.drop(), 502, "upstream_failed"),
        (lambda it: it.wfile.write(b"SSH-2.0\r\n"), 502, "upstream_failed"),
        (lambda it: it.json({"choices": []}), 502, "upstream_failed"),
        (lambda it: it.stream(event({"error": {"type": "crash", "code": 500}})), 500, "crash"),
    ],
)
@pytest.mark.sampled
def test_another_server_answers_for_one_that_fails(servers, load, respond, status, code):
    model, (a, b) = load(servers), servers
    a.respond = respond
    for _ in range(3):
        assert ask(model, stream=True)[0][1] == chunk("b") | {"model": "ours"}
    b.respond = respond
    failure = ask(model, stream=True)[1].failure
    assert (failure.status, failure.code) == (status, code)
    assert {path for path, _, _ in a.seen + b.seen} == {"/v1/chat/completions"}


def test_an_error_of_the_client_is_passed_on_without_key_and_address(servers, load):
    model, (a, b) = load(servers), servers
    error = {"message": f"{a.address} got {KEY}", "code": "context_length_exceeded", "param": KEY}
    a.respond = lambda it: it.send(json.dumps({"error": error}).replace("/", "\\/").encode(), 400)
    failure = ask(model)[1].failure
    assert (failure.status, failure.code, failure.param, b.seen) == (400, "context_length_exceeded", "[key]", [])
    assert failure.message == "server 1 of 2 responded with 400: [address]/v1 got [key]"
    a.respond = lambda it: it.stream(event(chunk(KEY)).replace(b"sk", b"\\u0073k"), event(b"[DONE]"))
    assert ask(model, stream=True)[0] == [chunk("[key]") | {"model": "ours"}]


def test_a_failed_server_is_paused_tried_once_and_taken_back():
    balance, both = Balance(2), [0, 1]
    assert [balance.begin(both, now_s) for now_s in (1, 2, 3)] == [0, 1, 0]
    balance.end(1)
    balance.on_failure(1, 10)
    assert [balance.begin(both, 10 + PAUSE_S * share) for share in (0.9, 1, 1.1, 2.9)] == [0, 1, 0, 0]
    balance.on_response(1)
    assert [balance.begin(both, 13) for _ in range(3)] == [1, 1, 1]


def test_every_worker_sends_a_conversation_to_the_same_server(servers, load):
    workers, used = [load(servers), load(servers)], []
    for topic in range(8):
        asked = [answer(workers[turn % 2], messages=conversation(topic, turn)) for turn in (1, 2, 3)]
        used += {response["choices"][0]["message"]["content"] for response in asked}
    assert (len(used), set(used)) == (8, {"from a", "from b"})


def test_a_conversation_leaves_a_server_only_while_it_is_overloaded_or_paused():
    balance = Balance(3)
    chosen = [balance.begin(range(3), 0, b"same") for _ in range(5)]
    assert chosen[0] == chosen[1] != chosen[2] == chosen[3]
    assert set(chosen) == {0, 1, 2}
    for server in chosen:
        balance.end(server)
    balance.on_failure(chosen[0], 0)
    assert [balance.begin(range(3), now_s, b"same") for now_s in (0, PAUSE_S)] == [chosen[2], chosen[0]]


@pytest.mark.slow
def test_silence_ends_a_request_and_is_not_retried(servers, load):
    model = load(servers, signature=load(servers).signature, timeout=0.2)
    servers[0].respond = lambda it: it.hang()
    assert (ask(model)[1].failure.status, servers[1].seen) == (504, [])
    assert servers[0].hung_up.acquire(timeout=5)


def test_responses_are_bounded_and_need_no_length(servers, load, monkeypatch):
    model = load(servers[:1])
    servers[0].respond = lambda it: (
        it.wfile.write(b'HTTP/1.1 100 Go\r\n\r\nHTTP/1.0 200 OK\r\n\r\n{"a":1}'),
        it.drop(),
    )
    assert answer(model) == {"a": 1}
    monkeypatch.setattr(relay, "RESPONSE_BYTES_MAX", 3)
    assert "sent a response of more than" in ask(model)[1].failure.message


def test_a_connection_that_the_server_has_just_closed_is_no_failure(servers, load):
    model, a = load(servers[:1]), servers[0]
    a.respond = lambda it: it.drop() if len(a.seen) == 1 else it.usual()
    assert said(model) == "from a"


def test_live_requests_go_first_and_closing_a_call_closes_its_connection(servers, load):
    model, a, calls = load(servers[:1], batch_requests=3), servers[0], Calls()
    a.respond = lambda it: it.hang()
    opened = [
        calls.open(n, handler_of(model, CHAT, model.context()), HELLO | {"n": n}, is_live=n < 2 or n == 9)
        for n in range(10)
    ]
    advance(calls, opened, lambda: len(a.seen) >= 4)
    assert {body["n"] for _, _, body in a.seen} == {0, 1, 2, 9}
    for n in (0, 1, 9):
        calls.close(n)
        assert a.hung_up.acquire(timeout=5)
    advance(calls, opened[2:9], lambda: len(a.seen) >= 6)
    assert {body["n"] for _, _, body in a.seen[4:]} == {3, 4}
    for n in range(10):
        calls.close(n)


def test_a_long_stream_passes_a_bounded_queue(servers, load):
    model = load(servers[:1])
    servers[0].respond = lambda it: it.stream(*(event(chunk(f"{n:2000}")) for n in range(400)), event(b"[DONE]"))
    assert [int(one["choices"][0]["delta"]["content"]) for one in ask(model, stream=True)[0]] == list(range(400))


def test_embeddings_and_reranking(servers, load):
    model = load(servers, "embeddings,rerank")
    assert model.signature.endpoints == (EMBEDDINGS, RERANK)
    packed = answer(model, EMBEDDINGS, input="four", encoding_format="base64")["data"][0]["embedding"]
    assert struct.unpack("<2f", base64.b64decode(packed)) == (4, 0.5)
    assert Process(model)(["x" * n for n in range(1, 41)]) == [[[n, 0.5] for n in range(1, 41)]]
    assert ask(model, EMBEDDINGS, input=[[9906, 1917]])[1].failure.param == "input"
    assert ask(model, RERANK, query="q", documents=["d"])[1].prompt_tokens == 4
    assert Process(load(servers, "rerank"))([{"query": "q", "document": "d"}]) == [[0.25]]


def test_a_transcription_is_sent_as_a_form(servers, load):
    model = load(servers[:1], "transcriptions")
    ending = ask(model, TRANSCRIPTIONS, b"fLaC\r\n--", response_format="srt", timestamp_granularities=["word"])[1]
    assert ending.text == "hello\n"
    _, headers, content = servers[0].seen[0]
    assert [
        (one.name, one.content, one.file_name) for one in forms.fields(content, headers["Content-Type"].encode())
    ] == [
        ("response_format", b"srt", ""),
        ("timestamp_granularities[]", b"word", ""),
        ("model", b"theirs", ""),
        ("file", b"fLaC\r\n--", "audio.flac"),
    ]
    assert ask(model, TRANSCRIPTIONS, b"x", **{'a"; name="model': "other"})[1].failure.status == 400


def test_a_stream_that_ends_with_its_finish_reason_and_usage_needs_no_done(load, servers):
    last = {"choices": [{"delta": {}, "finish_reason": "stop"}], "usage": {"prompt_tokens": 1, "completion_tokens": 1}}
    model = load(servers[:1])
    servers[0].respond = lambda it: it.stream(BEGUN, event(last))
    events, ending = ask(model, stream=True)
    assert (len(events), ending.failure) == (2, None)
