# The routes of the OpenAI API that call a model (docs/integrations/openai-api.md).
#
# Rule 1: the gateway reads only the model's name, and whether a chat streams. The model's process
#         reads the rest, and writes the response (models/openai.py).
# Rule 2: the status is sent with the first event, so a refused prompt is an ordinary error. But
#         a chat's stream begins after HEADERS_S at the latest.
# Rule 3: a stream ends with [DONE] only if it is complete. Otherwise its last event is an error.
from __future__ import annotations

import asyncio
import re
import secrets
import time
from collections.abc import Iterator
from functools import partial
from typing import Any, Final

import msgspec

from idunno.base.errors import Conflict, IdunnoError, NotFound, NotReady
from idunno.gateway.http import forms
from idunno.gateway.http.request import JSON, TEXT, Request
from idunno.gateway.http.router import FOR_CALLERS, FOR_PREDICT, HttpRoute
from idunno.gateway.inference.core.calls import Answered, OpenCall
from idunno.gateway.inference.core.request import Body, ModelRoute, Outputs
from idunno.gateway.inference.service import InferenceService, ModelEndpoint
from idunno.gateway.protocols.common.predictions import HttpPrediction, wait_for_signature
from idunno.ipc.calls import Ending, Opening, encode
from idunno.models import options
from idunno.models.openai import (
    CHAT,
    ENDPOINTS,
    RERANK,
    TRANSCRIPTIONS,
    ApiError,
    error_body,
    model_not_found,
    status_of,
)
from idunno.wire.calls import Role
from idunno.wire.http_keys import Rights

PREFIX: Final = b"/v1/"
ANTHROPIC: Final = b"anthropic-version"
"""The header by which Anthropic's clients are known."""
RETRIED: Final = (429, 502, 503)
"""The clients would also repeat 408, 409 and each 5xx, where that only doubles the work."""
BOM: Final = b"\xef\xbb\xbf"
HEADERS_S: Final = 15.0
"""A model may read a prompt for minutes. Proxies give up after 30 or 60 s, Node.js after 300."""
PING_S: Final = 5.0
"""A stream that has begun gets an event without content whenever it has been silent this long."""
_OPTIONS: Final = {api: options.encode(options.Options(api=api)) for api in ENDPOINTS}
_HALF_PAIR: Final = re.compile(rb"\\u[dD][89abAB]\w\w(?!\\u[dD][c-fC-F])")


class _Named(msgspec.Struct):
    model: str


class _Streamed(msgspec.Struct):
    stream: bool = False


_read_name: Final = msgspec.json.Decoder(_Named).decode


def routes(service: InferenceService) -> Iterator[HttpRoute]:
    yield HttpRoute("GET", "/v1/models", partial(_list, service=service), Role.READER, allow=FOR_CALLERS)
    yield HttpRoute("GET", "/v1/models/{model}", partial(_show, service=service), Role.READER, allow=FOR_CALLERS)
    for api in ENDPOINTS:
        yield HttpRoute("POST", f"/v1/{api}", partial(serve, service=service, api=api), Role.USER, allow=FOR_PREDICT)
    # Cohere's path
    yield HttpRoute("POST", "/v2/rerank", partial(serve, service=service, api=RERANK), Role.USER, allow=FOR_PREDICT)


def refusal(request: Request, error: IdunnoError) -> tuple[int, bytes, bytes, bytes]:
    """Status, body, type and further headers of the response, as OpenAI's clients read them."""
    status = status_of(error)
    retry = b"true" if status in RETRIED else b"false"
    return status, msgspec.json.encode(error_body(error)), JSON, b"x-should-retry: %b\r\n" % retry


def resolve(service: InferenceService, name: str, user: str, rights: Rights) -> ModelEndpoint:
    """The model with this name, or the one from this repository. Raises IdunnoError."""
    if "/" in name:
        name = _from_repository(_visible(service, rights), name, user)
    rights.check(name)
    try:
        endpoint = service.resolve(name)
    except NotFound as error:
        raise model_not_found(error) from error
    return endpoint


def _visible(service: InferenceService, rights: Rights) -> list[ModelRoute]:
    return [service.backend.routes[name] for name in rights.visible(service.backend.routes)]


def _from_repository(routes: list[ModelRoute], name: str, user: str) -> str:
    """The user's own model, or else an admin's. Any user can claim any source, and so would get the
    texts of others. Raises IdunnoError."""
    found = [route for route in routes if route.state == "deployed" and _repository(route) == name.lower()]
    chosen = [one.model for one in found if one.owner == user] or [one.model for one in found if one.owner_is_admin]
    if len(chosen) > 1:
        raise Conflict(f"several models are deployed from {name[:80]}: name one of {', '.join(sorted(chosen)[:9])}")
    if not chosen and any(route.signature_pending for route in routes):
        raise NotReady("this node does not know the sources of all models yet: try again")
    return chosen[0] if chosen else name


def _repository(route: ModelRoute) -> str:
    source = route.signature.source if route.signature is not None else ""
    return source.removeprefix("hf:").partition("@")[0].lower()


def _list(request: Request, service: InferenceService) -> None:
    """Only the models that /v1 serves, because chat programs offer all that are listed."""
    routes = [route for route in _visible(service, request.rights) if route.state == "deployed"]
    if any(route.signature_pending for route in routes):
        return wait_for_signature(request, partial(_list, service=service))
    found = [
        _described(route, request) for route in routes if route.signature is not None and route.signature.endpoints
    ]
    page: dict[str, Any] = {"object": "list", "data": found}
    if ANTHROPIC in request.headers:
        chats = [model for model in found if f"/v1/{CHAT}" in model["endpoints"]]
        names = [model["id"] for model in chats] or [None]
        page = {"data": chats, "has_more": False, "first_id": names[0], "last_id": names[-1]}
    return request.respond_json(page)


def _show(request: Request, service: InferenceService, model: str) -> None:
    route = resolve(service, model, request.user, request.rights).route
    if route.signature_pending:
        return wait_for_signature(request, partial(_show, service=service, model=model))
    if route.signature is None or not route.signature.endpoints:
        raise model_not_found(NotFound(f"model {route.model} is not served below /v1: see /models/{route.model}"))
    return request.respond_json(_described(route, request))


def _described(route: ModelRoute, request: Request) -> dict[str, Any]:
    signature = route.signature
    assert signature is not None
    described = {
        "id": route.model,
        "object": "model",
        "created": signature.created_s,
        "owned_by": "idunno",
        "version": route.version,
        "task": signature.task,
        "source": signature.source,
        "endpoints": [f"/v1/{api}" for api in signature.endpoints],
    }
    if ANTHROPIC in request.headers:
        created = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(signature.created_s))
        described |= {"type": "model", "display_name": route.model, "created_at": created, "lifecycle": "active"}
    return described


def serve(request: Request, service: InferenceService, api: str) -> None:
    body, file = _form(request) if api == TRANSCRIPTIONS else (request.body.removeprefix(BOM), b"")
    name = model_in(body)
    endpoint = resolve(service, name, request.user, request.rights)
    if endpoint.route.signature_pending:
        return wait_for_signature(request, partial(serve, service=service, api=api))
    if api == CHAT and _streams(body):
        return _CompletionStream(service, request, endpoint, body, name).start(name)
    return ApiCall(service, request, endpoint, body, api, file).start(name)


def model_in(body: bytes) -> str:
    """Raises ApiError."""
    try:
        return _read_name(body).model
    except msgspec.ValidationError as error:
        raise ApiError(f"the request must name a model: {error}", param="model") from error
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        is_cut = _HALF_PAIR.search(body)  # the parser's message does not say so
        why = "a string has half of a surrogate pair, as after cutting a text inside an emoji" if is_cut else error
        raise ApiError(f"the body is not valid JSON: {why}") from error


def _streams(body: bytes) -> bool:
    try:
        return msgspec.json.decode(body, type=_Streamed).stream
    except msgspec.MsgspecError, RecursionError:  # the model says what is wrong
        return False


def _form(request: Request) -> tuple[bytes, bytes]:
    """Its fields as JSON, and its file. Raises IdunnoError."""
    kind = request.headers.get(b"content-type", b"")
    if not kind.lower().startswith(b"multipart/form-data"):
        raise ApiError("send a form with `file` and `model`, as in: curl -F file=@talk.mp3 -F model=NAME")
    body, files = dict[str, Any](), []
    for field in forms.fields(request.body, kind):
        if field.name == "file":
            files.append(field.content)
        elif field.name.endswith("[]"):
            body.setdefault(field.name, []).append(field.content.decode(errors="replace"))
        else:
            body[field.name] = field.content.decode(errors="replace")
    if len(files) != 1 or not files[0]:
        raise ApiError("the form must have one `file`, which is not empty", param="file")
    return msgspec.json.encode({name.removesuffix("[]"): value for name, value in body.items()}), files[0]


def _fields_of(event: bytes) -> dict[str, Any]:
    try:
        return msgspec.json.decode(event, type=dict[str, Any])
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:  # [DONE]
        return {}


class ApiCall(HttpPrediction):
    __slots__ = ("api", "is_streaming")

    def __init__(
        self,
        service: InferenceService,
        request: Request,
        endpoint: ModelEndpoint,
        body: bytes,
        api: str,
        file: bytes = b"",
    ) -> None:
        super().__init__(service, request, endpoint, Body(encode(Opening(body, file)), "", _OPTIONS[api]))
        self.api = api
        self.is_streaming = False

    def start(self, name: str) -> None:
        """`name`: the model, as the client has named it."""
        route = self.endpoint.route
        self.request.on_disconnect, self.request.on_drain = self.cancel, self.resume
        if "/" in name and any(_repository(other) != name.lower() for other in route.others):
            self.version = route.version  # a canary from another repository is not what was asked for
        self.service.call(self, self.api)

    def abort(self, error: IdunnoError) -> None:
        """End a call that has sent a chunk, as if the model had failed."""
        assert isinstance(self.operation, OpenCall)
        self.operation.finish(error)

    def begin(self, first_event: bytes) -> bool:
        """Returns whether the client is still there."""
        note = _fields_of(first_event).get("note")  # it may be a server's own field
        self.is_streaming = self.begin_events(note if isinstance(note, str) else "")
        return self.is_streaming

    def send_chunk(self, value: bytes) -> bool:
        if not self.is_streaming and not self.begin(value):
            return False
        return self.send(b"data: %b\n\n" % value)

    def send(self, data: bytes) -> bool:
        """Returns whether the client has room for more."""
        return self.request.stream(data)

    def ending_of(self, outputs: Outputs) -> Ending:
        """The whole response unless it was streamed, and the counts of tokens."""
        assert isinstance(outputs, Answered)
        return outputs.ending

    def done_with_count(self, prompt_tokens: int) -> None:
        """End as if the model had only counted the prompt."""
        self.done(Answered(self.version or self.endpoint.route.version, ending=Ending(prompt_tokens=prompt_tokens)))

    def write(self, outputs: Outputs) -> None:
        assert isinstance(outputs, Answered)
        ending = outputs.ending
        if self.is_streaming or not (ending.json or ending.text is not None):
            return self._end(b"[DONE]")
        headers = b"idunno-version: %d\r\n" % outputs.version
        body, kind = (bytes(ending.json), JSON) if ending.text is None else (ending.text.encode(), TEXT)
        return self.request.respond(body, 200, kind, headers)

    def refuse(self, error: IdunnoError) -> None:
        if self.is_streaming:
            self._end(msgspec.json.encode(error_body(error)))
        else:
            super().refuse(error)

    def _end(self, last: bytes) -> None:
        self.send_chunk(last)
        self.request.end_stream()


class ChatCall(ApiCall):
    """A chat in any API, whose stream is never silent for long. A subclass implements `ping`."""

    __slots__ = ("_timer", "streams")

    def __init__(
        self, service: InferenceService, request: Request, endpoint: ModelEndpoint, body: bytes, *, streams: bool
    ) -> None:
        super().__init__(service, request, endpoint, body, CHAT)
        self.streams = streams
        self._timer: asyncio.TimerHandle | None = None

    def ping(self) -> None:
        """Send an event without content. Some clients do not count a comment as a sign of life."""
        raise NotImplementedError

    def start(self, name: str) -> None:
        super().start(name)
        self._reset_timer(HEADERS_S)

    def send(self, data: bytes) -> bool:
        if data:
            self._reset_timer()
        return super().send(data)

    def failed(self, error: IdunnoError) -> None:
        super().failed(error)
        self._reset_timer()

    def cancel(self) -> None:
        super().cancel()
        self._reset_timer()

    def _reset_timer(self, seconds: float = PING_S) -> None:
        """A request that has finished gets no new one."""
        if self._timer is not None:
            self._timer.cancel()
        if self.streams and not self.finished:
            self._timer = asyncio.get_running_loop().call_later(seconds, self._on_silence)

    def _on_silence(self) -> None:
        self.number = self.number or self.service.history.next_number()  # for the id in the headers
        self.ping()


class _CompletionStream(ChatCall):
    """A streamed chat completion. All its chunks have the id of the first, which may be a ping.
    Only that has the role: LangChain.js needs it there, and OpenAI's client would join two."""

    __slots__ = ("_began_early", "_head")

    def __init__(
        self, service: InferenceService, request: Request, endpoint: ModelEndpoint, body: bytes, name: str
    ) -> None:
        super().__init__(service, request, endpoint, body, streams=True)
        self._began_early = False
        self._head: dict[str, object] = {
            "id": f"chatcmpl-{secrets.token_hex(12)}",
            "object": "chat.completion.chunk",
            "created": int(time.time()),
            "model": name,
        }

    def ping(self) -> None:
        self._began_early |= not self.is_streaming
        choice = {"index": 0, "delta": {} if self.is_streaming else {"role": "assistant"}, "finish_reason": None}
        super().send_chunk(msgspec.json.encode(self._head | {"choices": [choice]}))

    def send_chunk(self, value: bytes) -> bool:
        if not self.is_streaming:
            self._head |= {name: one for name, one in _fields_of(value).items() if name in self._head}
        elif self._began_early and "choices" in (fields := _fields_of(value)):
            match fields["choices"]:
                case [{"index": 0, "delta": dict(delta)}, *_]:
                    delta.pop("role", None)
            value = msgspec.json.encode(fields | self._head)
        return super().send_chunk(value)
