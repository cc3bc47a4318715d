"""Turns a request of Anthropic's Messages API into a chat completion."""

from __future__ import annotations

from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta, Struct

from idunno.plugins.protocols.chat_apis.core import requests
from idunno.plugins.protocols.chat_apis.core.requests import (
    Content,
    Conversation,
    Json,
    Text,
    each,
    read,
    text_part,
    unsupported,
)
from idunno.plugins.protocols.interface.data import openai, request_fields
from idunno.plugins.protocols.interface.errors import ApiError

_NOT_IMPLEMENTED: Final = dict.fromkeys(
    ("container", "mcp_servers", "compaction", "thread", "resumption", "fallbacks"), ()
)
_BILLING: Final = "x-anthropic-billing-header:"
"""Claude Code's first system block. It is not for the model, and would spoil the prompt cache."""


class _Message(Struct):
    role: Literal["user", "assistant", "system"]
    content: Content


class _Choice(Struct, frozen=True):
    type: Literal["auto", "any", "tool", "none"]
    name: str | None = None
    disable_parallel_tool_use: bool | None = None


class _Thinking(Struct):
    type: Literal["enabled", "adaptive", "between_tools", "disabled"]


class _Output(Struct, frozen=True):
    effort: str | None = None
    format: Json | None = None


class _Edits(Struct, frozen=True):
    edits: list[Json] | None = None


class MessagesRequest(requests.Asked, Struct):
    messages: Annotated[list[_Message], Meta(min_length=1)]
    max_tokens: Annotated[int, Meta(ge=1, lt=2**31)]
    system: Content = []
    stop_sequences: list[str] = []
    tool_choice: _Choice = _Choice("auto")
    thinking: _Thinking | None = None
    output_config: _Output = _Output()
    output_format: Json | None = None  # the beta's field
    context_management: _Edits = _Edits()

    @property
    def thinks(self) -> bool:
        return self.thinking is not None and self.thinking.type != "disabled"


class _Tool(Struct):
    name: str
    input_schema: Json
    description: str = ""
    strict: bool | None = None


class _ToolUse(Struct):
    id: str
    name: str
    input: Json


class _ToolResult(Struct):
    tool_use_id: str
    content: Content = ""
    is_error: bool = False


class _Thought(Struct):
    thinking: str = ""


class _Reference(Struct):
    tool_name: str


class _Source(Struct):
    type: str
    media_type: str = ""
    data: str = ""
    url: str = ""


class _Attachment(Struct):
    source: _Source
    title: str = ""
    context: str = ""
    citations: Json = {}


def to_chat(body: Json, asked: MessagesRequest, *, is_gguf: bool) -> Json:
    """Raises ApiError."""
    request_fields.refuse(body, _NOT_IMPLEMENTED, "the Messages API")
    for kind, _, where in each(asked.context_management.edits or [], "context_management.edits"):
        if not kind.startswith("clear_thinking"):  # the chat template decides which thinking stays
            raise unsupported(kind, where, "shorten the conversation in the client")
    # Thinking is off by default, but some servers refuse any variable of the template.
    thinks = asked.thinks if is_gguf or asked.thinking else None
    chat = requests.settings(body, asked, thinks=thinks, effort=asked.output_config.effort)
    chat |= {"messages": _messages(asked), "max_tokens": asked.max_tokens, **_tools(asked)}
    if asked.stop_sequences:
        chat["stop"] = asked.stop_sequences
    if form := asked.output_config.format or asked.output_format:
        chat["response_format"] = requests.schema_format(form, "output_config.format")
    if is_gguf and has_prefill(chat):
        chat[openai.PREFILL] = True
    return chat


def has_prefill(chat: Json) -> bool:
    return bool(chat["messages"][-1]["role"] == "assistant")


def _messages(asked: MessagesRequest) -> list[Json]:
    conversation = Conversation()
    for kind, block, where in each(asked.system or [], "system"):
        part = _part(kind, block, where)
        text = part.get("text", "")
        if not text.startswith(_BILLING) or "\n" in text:
            conversation.add("system", part)
    for index, message in enumerate(asked.messages):
        if message.role == "assistant" and not message.content:
            continue
        for kind, block, where in each(message.content, f"messages[{index}].content"):
            if kind == "tool_use":
                call = read(block, _ToolUse, where)
                conversation.add_call(call.id, call.name, msgspec.json.encode(call.input).decode())
            elif kind == "tool_result":
                result = read(block, _ToolResult, where)
                parts = [_part(*inner) for inner in each(result.content, f"{where}.content")]
                conversation.add_result(result.tool_use_id, [text_part("Error:")] * result.is_error + parts, where)
            elif kind in ("thinking", "redacted_thinking"):
                conversation.add_reasoning(read(block, _Thought, where).thinking)
            else:
                conversation.add(message.role, _part(kind, block, where))
    return conversation.messages("messages")


def _part(kind: str, block: Json, where: str) -> Json:
    if kind == "text":
        return text_part(read(block, Text, where).text)
    if kind == "tool_reference":  # the model sees deferred tools from the start
        return text_part(f"The tool {read(block, _Reference, where).tool_name} is available.")
    if kind not in ("image", "document"):
        raise unsupported(kind, where, "send text, images, or the calls and results of your own tools")
    attached = read(block, _Attachment, where)
    source = attached.source
    if attached.citations.get("enabled"):
        raise ApiError(f"{where}.citations is not supported: omit it", param=f"{where}.citations")
    if kind == "document" and source.type == "text":
        return text_part("\n".join(filter(None, (attached.title, attached.context, source.data))))
    if kind == "image" and source.type in ("base64", "url"):
        return requests.image_part(source.url or f"data:{source.media_type};base64,{source.data}")
    raise unsupported(source.type, f"{where}.source", "send a document as text, and an image as base64 or url")


def _tools(asked: MessagesRequest) -> Json:
    tools, choice = [], asked.tool_choice
    for kind, fields, where in each(asked.tools, "tools", "custom"):
        if kind != "custom":
            raise unsupported(kind, where, "there are no built-in tools, so send only tools with an input_schema")
        tool = read(fields, _Tool, where)
        tools.append(
            requests.function(tool.name, description=tool.description, parameters=tool.input_schema, strict=tool.strict)
        )
    renamed: Json = {"any": "required", "tool": requests.function(choice.name or "")}
    return requests.tool_fields(tools, renamed.get(choice.type, choice.type), not choice.disable_parallel_tool_use)
