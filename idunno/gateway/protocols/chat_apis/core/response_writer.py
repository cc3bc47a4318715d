"""Writes the responses and events of OpenAI's Responses API."""

from __future__ import annotations

import itertools
from typing import Any, Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.gateway.protocols.chat_apis.core.answers import Block, Events, Writer
from idunno.gateway.protocols.chat_apis.core.requests import Json, given
from idunno.gateway.protocols.chat_apis.core.responses import Function
from idunno.models.openai import error_body

_ECHOED: Final[Json] = {
    **dict.fromkeys(("model", "instructions", "max_output_tokens", "temperature", "top_p", "reasoning")),
    **dict.fromkeys(("user", "prompt_cache_key", "safety_identifier")),
    "metadata": {},
    "tools": [],
    "tool_choice": "auto",
    "parallel_tool_calls": True,
    "text": {"format": {"type": "text"}},
}
"""The fields that a response repeats, with their defaults."""
_FIXED: Final = {
    "object": "response",
    "store": False,
    "background": False,
    "previous_response_id": None,
    "truncation": "disabled",
}
_PREFIXES: Final = {"reasoning": "rs", "text": "msg", "call": "fc"}
_CONTENTS: Final = {"reasoning": "reasoning_text", "text": "output_text", "call": "function_call_arguments"}


class ResponseWriter(Writer):
    def __init__(self, body: Json, functions: dict[str, Function], unique: str, now_s: int) -> None:
        super().__init__(unique)
        echoed = _ECHOED | given({name: body.get(name) for name in _ECHOED})
        # Now, while a value that is nested too deeply fails only its own request.
        echoed = {name: msgspec.Raw(msgspec.json.encode(value)) for name, value in echoed.items()}
        self._head = {"id": f"resp_{unique}", "created_at": now_s, **_FIXED, **echoed}
        self._functions = functions
        self._output: list[Json] = []
        self._numbers = itertools.count()

    def encode(self, event: Json) -> bytes:
        return super().encode(event | {"sequence_number": next(self._numbers)})

    def started(self) -> Events:
        for kind in ("response.created", "response.in_progress"):
            yield {"type": kind, "response": self._response("in_progress")}

    def opened(self, block: Block) -> Events:
        yield {"type": "response.output_item.added", "output_index": block.index, "item": self._item(block, None)}
        if block.kind != "call":
            yield self._event("content_part.added", block, part=_part(block, ""))

    def grown(self, block: Block, text: str) -> Events:
        yield self._event(f"{_CONTENTS[block.kind]}.delta", block, delta=text)

    def closed(self, block: Block) -> Events:
        text, done = block.content.getvalue(), f"{_CONTENTS[block.kind]}.done"
        self._output.append(item := self._item(block, text))
        if block.kind == "call":
            yield self._event(done, block, name=item["name"], arguments=text)
        else:
            yield self._event(done, block, text=text)
            yield self._event("content_part.done", block, part=_part(block, text))
        yield {"type": "response.output_item.done", "output_index": block.index, "item": item}

    def ended(self) -> Events:
        response = self.whole()
        yield given({"type": f"response.{response['status']}", "response": response, "note": self.note or None})

    def failed(self, error: IdunnoError) -> Events:
        """OpenAI's clients raise only for the inner `error`. Codex reads the second event."""
        fields = error_body(error)["error"]
        yield {**fields, "type": "error", "error": fields}
        response = self._response("failed") | {"error": {"code": "server_error", "message": str(error)}}
        yield {"type": "response.failed", "response": response}

    def whole(self) -> Json:
        response = self._response("incomplete" if self.is_cut else "completed")
        if self.is_cut:
            reason = "max_output_tokens" if self.ending.finish_reason == "length" else "content_filter"
            response["incomplete_details"] = {"reason": reason}
        if read := self.usage.prompt_tokens:
            written = self.usage.completion_tokens or 0
            response["usage"] = {
                "input_tokens": read,
                "input_tokens_details": {"cached_tokens": self.usage.cached, "cache_write_tokens": 0},
                "output_tokens": written,
                "output_tokens_details": {"reasoning_tokens": self.usage.reasoning},
                "total_tokens": read + written,
            }
        return response

    def _response(self, status: str) -> Json:
        unknown = dict.fromkeys(("error", "incomplete_details", "usage"))
        return {**self._head, "status": status, "output": list(self._output), **unknown}

    def _id(self, block: Block) -> str:
        return f"{_PREFIXES[block.kind]}_{self.unique}{block.index}"

    def _event(self, kind: str, block: Block, **fields: Any) -> Json:
        if block.kind != "call":
            fields["content_index"] = 0
        if kind.startswith("output_text"):
            fields["logprobs"] = []
        return {"type": f"response.{kind}", "item_id": self._id(block), "output_index": block.index, **fields}

    def _item(self, block: Block, text: str | None) -> Json:
        """Without `text`, it has only begun."""
        status = "completed" if block.is_complete else "incomplete"
        item: Json = {"id": self._id(block), "status": "in_progress" if text is None else status}
        if block.kind == "call":
            tool = self._functions.get(block.name) or Function(name=block.name)
            named = given({"name": tool.name, "namespace": tool.namespace or None})
            return item | {"type": "function_call", "call_id": block.call_id, **named, "arguments": text or ""}
        item["content"] = [] if text is None else [_part(block, text)]
        if block.kind == "reasoning":
            return item | {"type": "reasoning", "summary": []}
        return item | {"type": "message", "role": "assistant"}


def _part(block: Block, text: str) -> Json:
    part: Json = {"type": _CONTENTS[block.kind], "text": text}
    return part | {"annotations": [], "logprobs": []} if block.kind == "text" else part
