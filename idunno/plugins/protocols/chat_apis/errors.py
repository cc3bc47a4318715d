"""Errors below /v1, in the form and the words that each API's clients read."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

import msgspec

from idunno.plugins.protocols.chat_apis.core.message_writer import error_body
from idunno.plugins.protocols.chat_apis.core.requests import STATELESS
from idunno.plugins.protocols.interface.data import openai
from idunno.plugins.protocols.interface.errors import ApiError, IdunnoError, NoRoute, NotFound
from idunno.plugins.protocols.interface.serving import ANTHROPIC, Request, openai_refusal

_NOT_SERVED: Final = {
    "/v1/responses/input_tokens": "use /v1/messages/count_tokens",
    "/v1/responses/": STATELESS,
    "/v1/conversations": STATELESS,
    "/v1/messages/batches": "use /v1/batches with chat completions",
    "/v1/v1/": "this client adds /v1 itself, so omit it from the base URL",
}
_PROMPT_TOKENS: Final = re.compile(r"(?:the prompt alone has |request \()([0-9]{1,10})(?:: | tokens\) exceeds)")
"""In the words of GGUF models and llama-server. vLLM's number may be only a lower bound."""


def refusal(request: Request, error: IdunnoError) -> tuple[int, bytes, bytes, bytes]:
    """Status, body, type and further headers of the response."""
    path = request.logged_path
    advice = next((text for prefix, text in _NOT_SERVED.items() if path.startswith(prefix)), "")
    if advice and isinstance(error, NoRoute):
        error = NotFound(f"{request.method.decode()} {path!r} is not supported: {advice}")
    status, body, kind, headers = openai_refusal(request, error)
    if path.startswith("/v1/messages") or ANTHROPIC in request.headers:
        body = msgspec.json.encode(error_body(error))
        headers += request.id_header.removeprefix(b"x-")
    return status, body, kind, headers


def reworded(error: IdunnoError, fields: Mapping[str, str]) -> IdunnoError:
    """`fields`: the API's names for those of a chat completion."""
    if not isinstance(error, ApiError):
        return error
    message, code = str(error), error.api_code
    if code == "context_length_exceeded" or openai.TOO_LONG.search(message):
        # Agents shorten their conversation at these words, or at this code.
        message, code = f"prompt is too long: {message}", "context_length_exceeded"
    message = message.replace("response_format", fields["response_format"])
    return ApiError(message, error.http_status, code=code, param=fields.get(error.param or "", error.param))


def tokens_in(error: IdunnoError) -> int:
    """The length of a prompt that was refused as too long, or 0 if the error does not state it."""
    match = openai.TOO_LONG.search(str(error)) and _PROMPT_TOKENS.search(str(error))
    return int(match[1]) if match else 0
