"""Writes the responses and events of OpenAI's Responses API."""

from __future__ import annotations

import itertools
from typing import Any, Final

import msgspec

from idunno.plugins.protocols.chat_apis.core import responses
from idunno.plugins.protocols.chat_apis.core.answers import Block, Events, Writer, bad_answer
from idunno.plugins.protocols.chat_apis.core.requests import Json, given
from idunno.plugins.protocols.chat_apis.core.responses import CustomTool, Function, ResponsesRequest
from idunno.plugins.protocols.interface.data import openai
from idunno.plugins.protocols.interface.errors import IdunnoError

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
_FAILURES: Final = {400: "invalid_prompt", 429: "rate_limit_exceeded"}


class ResponseWriter(Writer):
    def __init__(self, body: Json, asked: ResponsesRequest, unique: str, now_s: int) -> None:
        super().__init__(unique)
        echoed = _ECHOED | given({name: body.get(name) for name in _ECHOED})
        # Now, while a value that is nested too deeply fails only its own request.
        echoed = {name: msgspec.Raw(msgspec.json.encode(value)) for name, value in echoed.items()}
        self._head = {"id": f"resp_{unique}", "created_at": now_s, **_FIXED, **echoed}
        self._functions, allowed = responses.functions(asked), responses.allowed(asked)
        self._forbidden = self._functions.keys() - allowed.keys()
        self._has_summary = asked.reasoning.summary not in (None, "none")
        self._packs_reasoning = "reasoning.encrypted_content" in asked.include
        if any(isinstance(tool, CustomTool) and tool.format.definition for tool in allowed.values()):
            self.note = "the model sees the grammar of a custom tool, but is not held to it: check the input"
        self._output: list[Json] = []
        self._numbers = itertools.count()

    def encode(self, event: Json) -> bytes:
        return super().encode(event | {"sequence_number": next(self._numbers)})

    def started(self) -> Events:
        for kind in ("response.created", "response.in_progress"):
            yield {"type": kind, "response": self._response("in_progress")}

    def waiting(self) -> Events:
        """Clients replace their state with the response in an event, which lacks an open item."""
        if self._open is None:
            yield {"type": "response.in_progress", "response": self._response("in_progress")}
        elif self._is_custom(self._open):
            yield self._event("custom_tool_call_input.delta", self._open, delta="")
        else:
            yield from self.grown(self._open, "")

    def opened(self, block: Block) -> Events:
        if block.kind == "call" and block.name in self._forbidden:
            raise bad_answer(f"calls {block.name!r}, which tool_choice does not allow")
        yield {"type": "response.output_item.added", "output_index": block.index, "item": self._item(block, None)}
        if block.kind != "call":
            yield self._event("content_part.added", block, part=_part(block, ""))
        yield from self._summary_event("part.added", block, part=_summary(""))

    def grown(self, block: Block, text: str) -> Events:
        if not self._is_custom(block):  # its input is known only when its JSON is whole
            yield self._event(f"{_CONTENTS[block.kind]}.delta", block, delta=text)
        yield from self._summary_event("text.delta", block, delta=text)

    def closed(self, block: Block) -> Events:
        text, done = block.content.getvalue(), f"{_CONTENTS[block.kind]}.done"
        self._output.append(item := self._item(block, text))
        if self._is_custom(block):
            yield self._event("custom_tool_call_input.delta", block, delta=item["input"])
            yield self._event("custom_tool_call_input.done", block, input=item["input"])
        elif block.kind == "call":
            yield self._event(done, block, name=item["name"], arguments=text)
        else:
            yield self._event(done, block, text=text)
            yield self._event("content_part.done", block, part=_part(block, text))
        yield from self._summary_event("text.done", block, text=text)
        yield from self._summary_event("part.done", block, part=_summary(text))
        yield {"type": "response.output_item.done", "output_index": block.index, "item": item}

    def ended(self) -> Events:
        response = self.whole()
        yield given({"type": f"response.{response['status']}", "response": response, "note": self.note or None})

    def failed(self, error: IdunnoError) -> Events:
        """OpenAI's clients raise only for the inner `error`. Codex reads the second event."""
        fields = openai.error_body(error)["error"]
        yield {**fields, "type": "error", "error": fields}
        is_too_long = fields["code"] == "context_length_exceeded"
        code = fields["code"] if is_too_long else _FAILURES.get(openai.status_of(error), "server_error")
        response = self._response("failed") | {"error": {"code": code, "message": str(error)}}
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

    def _is_custom(self, block: Block) -> bool:
        return block.kind == "call" and isinstance(self._functions.get(block.name), CustomTool)

    def _id(self, block: Block) -> str:
        return f"{'ctc' if self._is_custom(block) else _PREFIXES[block.kind]}_{self.unique}{block.index}"

    def _summary_event(self, kind: str, block: Block, **fields: Any) -> Events:
        if block.kind == "reasoning" and self._has_summary:
            yield self._event(f"reasoning_summary_{kind}", block, summary_index=0, **fields)

    def _event(self, kind: str, block: Block, **fields: Any) -> Json:
        if block.kind != "call" and "summary_index" not in fields:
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
            item |= given({"call_id": block.call_id, "name": tool.name, "namespace": tool.namespace or None})
            if self._is_custom(block):
                return item | {"type": "custom_tool_call", "input": _input(text or "")}
            return item | {"type": "function_call", "arguments": text or ""}
        item["content"] = [] if text is None else [_part(block, text)]
        if block.kind == "reasoning":
            if text and self._packs_reasoning:
                item["encrypted_content"] = responses.packed(text)
            return item | {"type": "reasoning", "summary": [_summary(text)] if text and self._has_summary else []}
        return item | {"type": "message", "role": "assistant"}


def _input(arguments: str) -> str:
    """The one string in a custom tool's arguments. Anything else is left for the tool to judge."""
    try:
        fields = msgspec.json.decode(arguments, type=Json)
    except msgspec.MsgspecError, RecursionError:
        return arguments
    text = fields.get("input") if len(fields) > 1 else next(iter(fields.values()), "")
    return text if isinstance(text, str) else arguments


def _summary(text: str) -> Json:
    """No model writes one, so it is the whole reasoning."""
    return {"type": "summary_text", "text": text}


def _part(block: Block, text: str) -> Json:
    part: Json = {"type": _CONTENTS[block.kind], "text": text}
    return part | {"annotations": [], "logprobs": []} if block.kind == "text" else part
