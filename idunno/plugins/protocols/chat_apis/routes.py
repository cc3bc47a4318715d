"""OpenAI's Responses API and Anthropic's Messages API, as translations of chat completions.

Rule 1: a request is submitted like any chat completion, and streams only if the client does.
Rule 2: the status is sent with the first event, which may be a ping. A later failure is an error
        event.
Rule 3: a count of tokens is the model's own.
"""

from __future__ import annotations

import secrets
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final

import msgspec

from idunno.plugins.protocols.chat_apis import errors
from idunno.plugins.protocols.chat_apis.core import messages, responses
from idunno.plugins.protocols.chat_apis.core.answers import Events, Writer
from idunno.plugins.protocols.chat_apis.core.message_writer import MessageWriter
from idunno.plugins.protocols.chat_apis.core.requests import Json, read
from idunno.plugins.protocols.chat_apis.core.response_writer import ResponseWriter
from idunno.plugins.protocols.interface import serving
from idunno.plugins.protocols.interface.data import Outputs, join_notes, openai
from idunno.plugins.protocols.interface.errors import ApiError, IdunnoError, TooLarge
from idunno.plugins.protocols.interface.serving import Gateway, HttpRoute, Protocol, Request, Role

BODY_BYTES_MAX: Final = 32 * 2**20
BRACKETS_MAX: Final = 50_000
COMMAS_MAX: Final = 500_000
"""Others wait while a request is translated. These bound that work before it is parsed."""
_RESPONSES_FIELDS: Final = {"messages": "input", "response_format": "text.format", "max_tokens": "max_output_tokens"}
_MESSAGES_FIELDS: Final = {"response_format": "output_config.format"}

Translate = Callable[[Gateway, Request, serving.ModelEndpoint, Json], serving.ApiCall]


def routes(gateway: Gateway) -> Iterator[HttpRoute]:
    for path, translate in ((openai.RESPONSES, _response), (openai.MESSAGES, _message), (openai.COUNT_TOKENS, _count)):
        action = partial(_serve, gateway=gateway, translate=translate)
        yield HttpRoute("POST", f"/v1/{path}", action, Role.USER, allow=serving.FOR_PREDICT)


def _serve(request: Request, gateway: Gateway, translate: Translate) -> None:
    data = request.body.removeprefix(serving.BOM)
    if (
        len(data) > BODY_BYTES_MAX
        or data.count(b"{") + data.count(b"[") > BRACKETS_MAX
        or data.count(b",") > COMMAS_MAX
    ):
        raise TooLarge(
            f"a request to this API may have {BODY_BYTES_MAX >> 20} MiB, {BRACKETS_MAX:,} opening brackets and "
            f"{COMMAS_MAX:,} commas: shorten the conversation, or use /v1/chat/completions"
        )
    name = serving.model_in(data)
    endpoint = gateway.resolve_as_openai(request, name)
    if endpoint.route.signature_pending:
        return serving.wait_for_signature(request, partial(_serve, gateway=gateway, translate=translate))
    try:
        call = translate(gateway, request, endpoint, msgspec.json.decode(data))
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ApiError(f"the body is not valid JSON: {error}") from error
    except IdunnoError as error:
        endpoint.count_refusal(error)
        raise
    return call.start(name)


def _response(gateway: Gateway, request: Request, endpoint: serving.ModelEndpoint, body: Json) -> serving.ApiCall:
    asked = read(body, responses.ResponsesRequest)
    chat = responses.to_chat(body, asked)
    writer = ResponseWriter(body, asked, secrets.token_hex(12), int(time.time()))
    return _Translated(gateway, request, endpoint, chat, writer, _RESPONSES_FIELDS)


def _message(gateway: Gateway, request: Request, endpoint: serving.ModelEndpoint, body: Json) -> serving.ApiCall:
    asked = read(body, messages.MessagesRequest)
    chat = messages.to_chat(body, asked, is_gguf=_is_gguf(endpoint))
    if messages.has_prefill(chat) and endpoint.route.state == "deployed" and not _is_gguf(endpoint):
        # Some servers continue it, some repeat it first, and some begin a new message.
        raise ApiError("assistant prefill is supported only for GGUF models: end with a message of the user")
    writer = MessageWriter(asked, secrets.token_hex(12))
    return _Translated(gateway, request, endpoint, chat, writer, _MESSAGES_FIELDS)


def _count(gateway: Gateway, request: Request, endpoint: serving.ModelEndpoint, body: Json) -> serving.ApiCall:
    asked = read(body | {"max_tokens": 1, "stream": False, "stop_sequences": []}, messages.MessagesRequest)
    chat = messages.to_chat(body, asked, is_gguf=_is_gguf(endpoint))
    if _is_gguf(endpoint):
        chat[openai.COUNT_ONLY] = True
    return _Count(gateway.service, request, endpoint, msgspec.json.encode(chat), openai.CHAT)


def _is_gguf(endpoint: serving.ModelEndpoint) -> bool:
    """A canary may get the request too."""
    versions = (endpoint.route, *endpoint.route.others)
    return {route.signature.kind for route in versions if route.signature is not None} == {"gguf"}


def _respond(request: Request, body: Json, version: int) -> None:
    headers = b"idunno-version: %d\r\n%b" % (version, request.id_header.removeprefix(b"x-"))  # Anthropic's name
    request.respond(msgspec.json.encode(body), 200, serving.JSON, headers)


class _Translated(serving.ChatCall):
    __slots__ = ("_fields", "_writer")

    def __init__(
        self,
        gateway: Gateway,
        request: Request,
        endpoint: serving.ModelEndpoint,
        chat: Json,
        writer: Writer,
        fields: Mapping[str, str],
    ) -> None:
        super().__init__(gateway.service, request, endpoint, msgspec.json.encode(chat), streams="stream" in chat)
        self._writer, self._fields = writer, fields

    def ping(self) -> None:
        self._send(self._writer.waiting())

    def send_chunk(self, value: bytes) -> bool:
        try:
            return self._send(self._writer.feed(value), value)
        except ApiError as error:
            self.abort(error)
            return False

    def done(self, outputs: Outputs) -> None:
        """A response that cannot be translated counts as a failure of the model."""
        self._writer.note = join_notes(outputs.note, self._writer.note)
        try:
            if whole := self.ending_of(outputs).json:
                self._send(self._writer.feed(bytes(whole)))
            self._send(self._writer.finish())
        except ApiError as error:
            return self.failed(error)
        return super().done(outputs)

    def write(self, outputs: Outputs) -> None:
        if self.is_streaming:
            self.request.end_stream()
        elif not self.streams:
            self.request.set_note(self._writer.note)
            _respond(self.request, self._writer.whole(), outputs.version)

    def refuse(self, error: IdunnoError) -> None:
        error = errors.reworded(error, self._fields)
        if not self.is_streaming:
            return super().refuse(error)
        self._send(self._writer.failed(error))
        return self.request.end_stream()

    def _send(self, events: Events, chunk: bytes = b"") -> bool:
        """Returns whether the client has room for more. Raises ApiError."""
        if not self.streams:
            deque(events, maxlen=0)
            return True
        if not self.is_streaming:
            if not self.begin(chunk):
                return False
            self._send(self._writer.started())
        data = b"".join(map(self._writer.encode, list(events)))  # an error leaves no gap in their numbers
        return self.send(data)


class _Count(serving.ApiCall):
    __slots__ = ()

    def failed(self, error: IdunnoError) -> None:
        """Clients count a prompt to learn whether it is too long."""
        if tokens := errors.tokens_in(error):
            return self.done_with_count(tokens)
        return super().failed(errors.reworded(error, _MESSAGES_FIELDS))

    def write(self, outputs: Outputs) -> None:
        if not (tokens := self.ending_of(outputs).prompt_tokens):
            return self.refuse(ApiError(f"count_tokens is not supported for {self.model}: its server reports no usage"))
        return _respond(self.request, {"input_tokens": tokens}, outputs.version)


PROTOCOL: Final = Protocol(routes, refusal_below_v1=errors.refusal)
