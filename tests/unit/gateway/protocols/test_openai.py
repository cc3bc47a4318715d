# The OpenAI API from the socket to the handlers, with the test in the place of the channel.
from __future__ import annotations

import asyncio
import json
import time

import msgspec
import pytest
from prometheus_client.parser import text_string_to_metric_families

from idunno.base.errors import ModelFailed, NotFound, Unavailable
from idunno.gateway.channels.channel import finish
from idunno.gateway.inference.core.calls import PAUSE_S
from idunno.gateway.inference.core.request import RoundTrip
from idunno.gateway.protocols.openai.routes import resolve
from idunno.models.openai import ApiError, Reply
from idunno.wire.http_keys import UNLIMITED
from tests.unit.gateway.protocols.served_api import events, new_process, served
from tests.unit.gateway.transport import Client

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def api(monkeypatch):
    return served(monkeypatch)


def error_of(client):
    ((status, headers, body),) = client.answers()
    return status, json.loads(body)["error"]["code"], headers["x-should-retry"]


async def test_a_short_request_takes_one_step(api):
    api.feed(None, Reply({"a": 1}, note="1 text was cut"))
    client = api.post(seed=None)
    api.serve()
    ((status, headers, body),) = client.answers()
    assert (status, json.loads(body), headers["idunno-note"]) == (200, {"a": 1}, "1 text was cut")
    assert api.calls[""].body == {"model": "words"}
    assert not api.pending()
    assert not api.process


@pytest.mark.parametrize("steps", [[Reply({"a": 1}, note="of=model")], [{"note": "of=model"}, Reply()]])
async def test_the_note_of_the_first_step_is_kept_for_a_response_and_for_a_stream(api, steps):
    client = api.post()
    (step,) = api.pending()
    finish(step, msgspec.structs.replace(api.serve_step(step), note="it waited"))
    api.feed(*steps)
    api.serve()
    assert b"\r\nidunno-note: of=model; it waited\r\n" in client.transport.written


async def test_one_poll_carries_all_streams_of_a_process(api):
    first, second = api.post(user="a"), api.post(user="b")
    api.serve()
    assert not first.transport.written
    api.serve()  # the poll that began before the second was open
    api.feed({"n": 1}, {"n": 2}, Reply(), user="a")
    api.feed({"n": 3}, user="b")
    assert len(api.pending()) == 1
    api.serve()
    assert events(first) == ['{"n":1}', '{"n":2}', "[DONE]"]
    assert events(second) == ['{"n":3}']


async def test_a_trace_gives_the_time_of_the_polls_to_the_model(api):
    api.post()
    (opening,) = api.pending()
    outcome = api.serve_step(opening)
    opening.trip.returned = api.now
    finish(opening, outcome)
    api.now += 2.0
    api.feed({"n": 1}, Reply())
    api.serve()
    (past,) = api.models.history.last("n1")
    assert (past.stages.compute, past.stages.answer) == (2.0, 0.0)


async def test_metrics_count_tokens_and_the_time_to_the_first_one(api):
    api.post()
    api.serve()
    api.now += 0.3
    api.feed({"n": 1}, {"n": 2}, Reply(prompt_tokens=7, completion_tokens=2))
    api.serve()
    api.send("GET", "/metrics")
    families = text_string_to_metric_families(api.client.answers()[0][2].decode())
    found = {(one.name, one.labels.get("le")): one.value for family in families for one in family.samples}
    assert (found["idunno_prompt_tokens_total", None], found["idunno_completion_tokens_total", None]) == (7, 2)
    assert [found["idunno_first_token_seconds_bucket", bound] for bound in ("0.25", "0.5", "+Inf")] == [0, 1, 1]


async def test_a_poll_that_is_lost_or_late_causes_no_gap_or_duplicate(api):
    api.feed({"n": 1})
    client = api.post()
    api.serve()
    api.feed({"n": 2})
    api.serve(is_lost=True)
    late = api.pending()[0]
    api.serve()
    api.serve()
    api.feed({"n": 3})
    api.serve_step(late)
    api.feed({"n": 4}, Reply())
    api.serve(is_lost=True)
    api.serve()
    assert events(client) == ['{"n":1}', '{"n":2}', '{"n":3}', '{"n":4}', "[DONE]"]
    api.serve()
    assert not api.process
    assert not api.pending()


@pytest.mark.parametrize("is_open", [False, True])
async def test_a_client_that_leaves_closes_its_handler(api, is_open):
    client = api.post()
    if is_open:
        api.serve()
    else:
        api.pending()[0].trip = RoundTrip(0.0)  # it is on its way
    client.connection.connection_lost(None)
    api.serve()
    api.serve()
    assert api.closed == [""]
    assert not api.pending()
    assert not api.models.calls.pollers
    assert not api.models.calls.open


async def test_a_lost_process_restarts_requests_without_events_and_ends_streams_with_an_error(api):
    api.feed({"n": 1}, user="a")
    streaming, waiting = api.post(user="a"), api.post(user="b")
    api.serve()
    api.process = new_process()
    finish(api.pending()[0], Unavailable("gone"))
    api.feed(Reply({"a": 1}), user="b")
    api.serve()
    assert json.loads(events(streaming)[-1])["error"]["code"] == "unavailable"
    assert waiting.answers()[0][0] == 200


async def test_requests_that_shared_a_crashing_process_may_be_sent_again(api):
    clients = api.post(user="a"), api.post(user="b")
    for _ in range(2):
        api.serve()
        api.serve()
        finish(api.pending()[0], ModelFailed("it died"))
    assert [error_of(client) for client in clients] == [(503, "unavailable", "true")] * 2


async def test_a_client_that_does_not_read_gets_its_events_later(api):
    api.feed({"n": 1})
    client = api.post()
    client.connection.pause_writing()
    api.serve()
    api.feed({"n": 2})
    api.serve()
    for _ in range(4):
        api.now += PAUSE_S / 4 + 1
        await asyncio.sleep(1)
        api.serve()
    assert (events(client), api.closed) == ([], [])
    client.connection.resume_writing()
    assert events(client) == ['{"n":1}']
    api.serve()
    api.serve()
    assert events(client) == ['{"n":1}', '{"n":2}']


async def test_a_process_that_does_not_respond_fails_its_requests(api):
    client = api.post()
    api.serve()
    api.now += 40
    await asyncio.sleep(1)
    assert error_of(client) == (504, "deadline_exceeded", "false")
    api.serve()
    assert api.closed == [""]


async def test_the_process_closes_what_nobody_polls(api):
    api.post()
    api.serve()
    api.process.expire(time.monotonic() + 20)
    assert not api.closed
    api.process.expire(time.monotonic() + 40)
    assert api.closed == [""]


@pytest.mark.parametrize(
    ("raised", "expected"),
    [
        (ApiError("too long", code="context_length_exceeded"), (400, "context_length_exceeded", "false")),
        (ApiError("busy", 429), (429, "exhausted", "true")),
        (KeyError("a bug"), (500, "model_failed", "false")),
    ],
)
async def test_a_handlers_error_keeps_its_status_and_code(api, raised, expected):
    api.feed(raised)
    client = api.post()
    api.serve()
    assert error_of(client) == expected


async def test_models_are_found_by_name_or_repository(api):
    assert error_of(api.post(model="absent")) == (404, "model_not_found", "false")
    assert error_of(api.post(model=None))[0] == 400
    assert [one["id"] for one in api.ask("GET", "/v1/models")[1]["data"]] == ["words"]
    assert api.ask("GET", "/v1/models/org%2Fwords")[1]["id"] == "words"
    status, body = api.ask("POST", "/v1/embeddings", b'{"model": "words", "input": "a"}')
    assert (status, body["error"]["param"]) == (400, "model")
    assert api.ask("GET", "/v1/responses")[1]["error"]["type"] == "invalid_request_error"
    assert not api.pending()


async def test_half_a_surrogate_pair_is_named(api):
    status, body = api.ask("POST", "/v1/chat/completions", rb'{"model": "words", "user": "a \ud83d"}')
    assert status == 400
    assert "half of a surrogate pair" in body["error"]["message"]


async def test_a_repositorys_name_never_means_another_users_model(api):
    routes = api.predictions.routes
    routes["theirs"] = msgspec.structs.replace(routes["words"], model="theirs", owner="bo", owner_is_admin=False)
    assert [resolve(api.models, "org/words", user, UNLIMITED).route.model for user in ("", "cy", "bo")] == [
        "words"
    ] * 2 + ["theirs"]
    routes["words"] = msgspec.structs.replace(routes["words"], signature=None, signature_pending=True)
    assert error_of(api.post(model="org/words")) == (503, "not_ready", "true")
    del routes["words"]
    assert error_of(api.post(model="org/words"))[0] == 404


async def test_a_canary_gets_its_share_but_no_request_for_another_repository(api):
    route = api.predictions.routes["words"]
    signature = msgspec.structs.replace(route.signature, source="hf:org/other@abc")
    canary = msgspec.structs.replace(route, version=route.version + 1, signature=signature)
    api.predictions.routes["words"] = msgspec.structs.replace(
        route, others=(canary,), rollout=(canary.version, 50), has_rule=True
    )
    for model in ["words"] * 4 + ["org/words"] * 4:
        api.feed(Reply({}))
        api.post(model=model)
        api.serve()
    assert [step.version for step in api.predictions.asked].count(canary.version) == 2
    assert [one.answered for one in api.models.applications.rollout("words").stats.variants] == [6, 2]
    assert api.models.applications.rollout("words").pairs.take().total == 2


async def test_a_call_goes_to_the_serving_version_if_that_of_its_rollout_has_gone(api):
    route = api.predictions.routes["words"]
    other = msgspec.structs.replace(route, version=route.version + 1)
    api.predictions.routes["words"] = msgspec.structs.replace(route, others=(other,), rollout=(other.version, 100))
    api.feed(Reply({}))
    client = api.post()
    [opening] = api.pending()
    assert opening.version == other.version
    opening.failed(NotFound("that version does not serve"))
    api.serve()
    assert client.answers()[0][0] == 200


async def test_a_form_reaches_the_handler_with_its_file(api):
    parts = [(b"model", b"words"), (b"kinds[]", b"word"), (b"kinds[]", b"segment"), (b"file", b"\x00\r\n\xff")]
    form = b"".join(b'--x\r\ncontent-disposition: form-data; name="%b"\r\n\r\n%b\r\n' % part for part in parts)
    api.feed(Reply("hello"))
    api.send("POST", "/v1/audio/transcriptions", form + b"--x--", content_type="multipart/form-data; boundary=x")
    api.serve()
    assert api.calls[""].body == {"model": "words", "kinds": ["word", "segment"]}
    assert api.calls[""].file == b"\x00\r\n\xff"
    assert api.client.answers()[0][2] == b"hello"


async def test_a_prediction_of_a_stepwise_model_is_a_call(api):
    route = api.predictions.routes["words"]
    signature = msgspec.structs.replace(route.signature, stepwise=True)
    api.predictions.routes["words"] = msgspec.structs.replace(route, signature=signature)
    client = Client(api.site)
    client.send(b"POST /models/words HTTP/1.1\r\nhost: localhost\r\ncontent-length: 3\r\n\r\n\0\1\2")
    api.serve()
    assert (api.calls[""].file, client.answers()) == (b"\0\1\2", [])
    api.feed(Reply({"outputs": [{"text": "a"}]}, note="skipped b"))
    api.serve()
    ((status, _, body),) = client.answers()
    assert (status, json.loads(body)) == (
        200,
        {"model": "words", "version": 3, "outputs": [{"text": "a"}], "note": "skipped b"},
    )
