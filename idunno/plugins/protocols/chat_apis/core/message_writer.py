"""Writes the responses, events and errors of Anthropic's Messages API."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.plugins.protocols.chat_apis.core.answers import Block, Events, Writer, bad_answer
from idunno.plugins.protocols.chat_apis.core.messages import MessagesRequest
from idunno.plugins.protocols.chat_apis.core.requests import Json
from idunno.plugins.protocols.interface.data import join_notes, openai
from idunno.plugins.protocols.interface.errors import IdunnoError

SIGNATURE: Final = "unsigned"
"""Clients drop thinking without a signature. It is never checked."""
_DELTAS: Final = {
    "reasoning": ("thinking_delta", "thinking"),
    "text": ("text_delta", "text"),
    "call": ("input_json_delta", "partial_json"),
}
_ERRORS: Final = {
    401: "authentication_error",
    403: "permission_error",
    404: "not_found_error",
    413: "request_too_large",
    429: "rate_limit_error",
    503: "overloaded_error",
    504: "timeout_error",
}


def error_body(error: IdunnoError) -> Json:
    status = openai.status_of(error)
    kind = _ERRORS.get(status, "api_error" if status >= 500 else "invalid_request_error")
    return {"type": "error", "error": {"type": kind, "message": str(error)}}


class MessageWriter(Writer):
    def __init__(self, asked: MessagesRequest, unique: str) -> None:
        super().__init__(unique, shows_reasoning=asked.thinks)
        self._model = asked.model
        self._stops = asked.stop_sequences
        self._max_tokens = asked.max_tokens
        self._content: list[Json] = []
        self._stop: Json = {"stop_reason": None, "stop_sequence": None}

    def started(self) -> Events:
        yield {"type": "message_start", "message": self.whole()}

    def waiting(self) -> Events:
        yield {"type": "ping"}

    def opened(self, block: Block) -> Events:
        yield {"type": "content_block_start", "index": block.index, "content_block": _content(block, "")}

    def grown(self, block: Block, text: str) -> Events:
        kind, name = _DELTAS[block.kind]
        yield {"type": "content_block_delta", "index": block.index, "delta": {"type": kind, name: text}}

    def closed(self, block: Block) -> Events:
        self._content.append(_content(block, block.content.getvalue()))
        if block.kind == "reasoning":
            delta = {"type": "signature_delta", "signature": SIGNATURE}
            yield {"type": "content_block_delta", "index": block.index, "delta": delta}
        yield {"type": "content_block_stop", "index": block.index}

    def ended(self) -> Events:
        met = self.ending.matched_stop if self.ending.stop_reason is msgspec.UNSET else self.ending.stop_reason
        reason = self._stop_reason(met)
        if reason == "end_turn" and self._stops and met is msgspec.UNSET:
            self.note = join_notes(self.note, "end_turn may be a stop sequence: the model's server does not say which")
        self._stop = {"stop_reason": reason, "stop_sequence": met if reason == "stop_sequence" else None}
        note = {"note": self.note} if self.note else {}
        yield {"type": "message_delta", "delta": self._stop, "usage": self._usage(), **note}
        yield {"type": "message_stop"}

    def failed(self, error: IdunnoError) -> Events:
        yield error_body(error)

    def whole(self) -> Json:
        head = {"id": f"msg_{self.unique}", "type": "message", "role": "assistant", "model": self._model}
        return {**head, "content": list(self._content), **self._stop, "usage": self._usage()}

    def _stop_reason(self, met: object) -> str:
        if self.ending.finish_reason == "length":
            is_early = 0 < (self.usage.completion_tokens or 0) < self._max_tokens
            return "model_context_window_exceeded" if is_early else "max_tokens"
        if self.is_cut:
            return "refusal"
        if any(block.kind == "call" for block in self.blocks):  # some servers say "stop" after calls
            return "tool_use"
        return "stop_sequence" if met in self._stops else "end_turn"

    def _usage(self) -> Json:
        return {
            "input_tokens": (self.usage.prompt_tokens or 0) - self.usage.cached,
            "cache_creation_input_tokens": 0,
            "cache_read_input_tokens": self.usage.cached,
            "output_tokens": self.usage.completion_tokens or 0,
        }


def _content(block: Block, text: str) -> Json:
    """Raises ApiError."""
    if block.kind == "text":
        return {"type": "text", "text": text}
    if block.kind == "reasoning":
        return {"type": "thinking", "thinking": text, "signature": SIGNATURE if text else ""}
    try:
        msgspec.json.decode(text or "{}", type=Json)
    except (msgspec.MsgspecError, RecursionError) as error:
        if block.is_complete:
            raise bad_answer(f"calls {block.name[:80]!r} with arguments that are not a JSON object") from error
        text = ""  # the stop reason says that they were cut off
    return {"type": "tool_use", "id": block.call_id, "name": block.name, "input": msgspec.Raw(text or "{}")}
