# Passes a request of the OpenAI API on to a server, and its response back.
#
# Rule 1: only the model's name changes, in both directions, and the name of the limit of tokens.
#         The server judges all other fields. But a chat is repaired if it is refused, and its
#         response is held against it.
# Rule 2: a stream's usage is always requested, to count tokens. Only a client that has asked for it
#         gets it.
from __future__ import annotations

import base64
import dataclasses
import os
import re
import struct
from contextlib import closing
from typing import Any, Final, NamedTuple

import msgspec

from idunno.ipc.prompts import prefixes_of
from idunno.models.openai import (
    CHAT,
    COMPLETIONS,
    EMBEDDINGS,
    TRANSCRIPTIONS,
    ApiError,
    Call,
    Reply,
    Steps,
    refuse_token_ids,
)
from idunno.runtimes.common.demands import Demands, with_allowed_tools
from idunno.runtimes.common.repairs import NEW_LIMIT, OLD_LIMIT, ChatRequest
from idunno.runtimes.upstream.relay import Relay, Request
from idunno.runtimes.upstream.responses import BROKEN

SUFFIXES: Final = {b"RIFF": "wav", b"fLaC": "flac", b"OggS": "ogg", b"\x1aE\xdf\xa3": "webm", b"ftyp": "m4a"}
"""By the first or second four bytes of a file; others count as mp3. Some servers read its name."""


class _StreamOptions(msgspec.Struct):
    include_usage: bool | None = None


class _Streaming(msgspec.Struct):
    stream: bool = False
    stream_options: _StreamOptions | None = None


class Served(NamedTuple):
    """What the check of the servers has found."""

    model: str  # its name there
    token_limit: str = ""  # as in Signature


def handle(relay: Relay, served: Served, endpoint: str, call: Call) -> Steps:
    if endpoint == CHAT:
        return _chat(relay, served.model, _with_limit_in(served.token_limit or OLD_LIMIT, call))
    if endpoint == COMPLETIONS:
        call = _with_limit_in(OLD_LIMIT, call)
    return _exchange(relay, served.model, endpoint, call)


def _with_limit_in(field: str, call: Call) -> Call:
    """Ollama ignores the new name, so only one is sent. Of two, the new one wins, as in vLLM."""
    if (limit := call.body.get(NEW_LIMIT, call.body.get(OLD_LIMIT))) is None:
        return call
    others = {name: value for name, value in call.body.items() if name not in (NEW_LIMIT, OLD_LIMIT)}
    return dataclasses.replace(call, body=others | {field: limit})


def _chat(relay: Relay, model: str, call: Call) -> Steps:
    request = ChatRequest(with_allowed_tools(call.body))
    request.add_spellings()
    while True:
        demands, repaired = Demands(call.body, request.note), dataclasses.replace(call, body=request.body)
        try:
            return (yield from demands.enforce(_exchange(relay, model, CHAT, repaired)))
        except ApiError as error:
            if demands.has_events or not request.repair(error):
                raise


def _exchange(relay: Relay, model: str, endpoint: str, call: Call) -> Steps:
    asked, usage = call.read(_Streaming), None
    hides_usage = endpoint != TRANSCRIPTIONS and not (asked.stream_options and asked.stream_options.include_usage)

    def renamed(body: dict[str, Any]) -> dict[str, Any]:
        return body | {"model": call.body.get("model", "")} if "model" in body else body

    with closing(relay.send(request_for(model, endpoint, call), call)) as steps:
        while True:
            try:
                event = next(steps)
            except StopIteration as end:
                body = end.value
                break
            if not isinstance(event, dict):
                yield event
                continue
            usage = event.get("usage") or usage
            if not (hides_usage and event.pop("usage", None) and not event.get("choices")):
                yield renamed(event)
    if isinstance(body, dict):
        body, usage = renamed(body), body.get("usage")
        if endpoint == EMBEDDINGS and call.body.get("encoding_format") == "base64":
            _pack_vectors(body)
    return Reply(body, "", _count(usage, "prompt_tokens", "input_tokens", "total_tokens"), generated_tokens(usage))


def request_for(model: str, endpoint: str, call: Call) -> Request:
    """Raises ApiError."""
    streams = call.read(_Streaming).stream
    # Servers in Go read "Model" as "model", which would select another of their models.
    body = {name: value for name, value in call.body.items() if name.lower() != "model"} | {"model": model}
    if endpoint == EMBEDDINGS:
        refuse_token_ids(body.get("input"))
    if endpoint == TRANSCRIPTIONS:
        is_text = body.get("response_format") in ("text", "srt", "vtt")
        return Request(endpoint, *_form(body, call.file), streams, is_text)
    if streams:
        body["stream_options"] = call.body.get("stream_options", {}) | {"include_usage": True}
    conversation = prefixes_of(body).key if call.is_live else b""
    return Request(endpoint, msgspec.json.encode(body), streams=streams, conversation=conversation)


def _form(fields: dict[str, Any], file: bytes) -> tuple[bytes, str]:
    """The body, and its content type."""
    boundary, parts = os.urandom(16).hex(), []
    for name, given in fields.items():
        if not re.fullmatch(r"\w{1,100}(\[\w{1,100}\])?", name, re.ASCII):
            raise ApiError(f"{name[:100]!r} is not the name of a field")
        for value in given if isinstance(given, list) else [given]:
            content = value.encode() if isinstance(value, str) else msgspec.json.encode(value)
            parts.append((f'name="{name}[]"' if isinstance(given, list) else f'name="{name}"', content))
    suffix = SUFFIXES.get(file[:4]) or SUFFIXES.get(file[4:8], "mp3")
    parts.append((f'name="file"; filename="audio.{suffix}"\r\nContent-Type: application/octet-stream', file))
    head = f"--{boundary}\r\nContent-Disposition: form-data; ".encode()
    body = b"".join(b"%b%b\r\n\r\n%b\r\n" % (head, about.encode(), content) for about, content in parts)
    return body + f"--{boundary}--\r\n".encode(), f"multipart/form-data; boundary={boundary}"


def _pack_vectors(body: dict[str, Any]) -> None:
    """Some servers send numbers although base64 is asked for. OpenAI's JavaScript client would
    silently misread them."""
    try:
        for one in body["data"]:
            if isinstance(vector := one["embedding"], list):
                one["embedding"] = base64.b64encode(struct.pack(f"<{len(vector)}f", *vector)).decode()
    except (KeyError, TypeError, OverflowError, struct.error):
        raise ApiError("the server's response is not a list of vectors", 502, code=BROKEN) from None


def generated_tokens(usage: object) -> int:
    """0 if the server does not say."""
    return _count(usage, "completion_tokens", "output_tokens")


def _count(usage: object, *names: str) -> int:
    counts = map(usage.get, names) if isinstance(usage, dict) else ()
    return next((one for one in counts if type(one) is int and 0 <= one < 1 << 32), 0)
