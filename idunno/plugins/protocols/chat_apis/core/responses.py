"""Turns a request of OpenAI's Responses API into a chat completion."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta, Struct

from idunno.plugins.protocols.chat_apis.core import requests
from idunno.plugins.protocols.chat_apis.core.requests import (
    STATELESS,
    Content,
    Conversation,
    Json,
    Text,
    each,
    read,
    text_part,
    unsupported,
)
from idunno.plugins.protocols.interface.data import request_fields
from idunno.plugins.protocols.interface.errors import ApiError

_NEED_STATE: Final = dict.fromkeys(("previous_response_id", "conversation", "prompt"), ())
_NOT_IMPLEMENTED: Final[request_fields.Defaults] = {
    "background": (False,),
    "context_management": (),
    "moderation": (),
    "truncation": ("disabled",),
}
_LOGPROBS: Final = "message.output_text.logprobs"
_PACKED: Final = "idunno.base64."
"""Marks an `encrypted_content` as ours. It hides nothing: the same item has the text."""
_TOOLS: Final = ("function", "custom")
_RESULTS: Final = ("function_call_output", "custom_tool_call_output")
Name = Annotated[str, Meta(max_length=256)]


class _Reasoning(Struct, frozen=True):
    effort: str | None = None
    summary: str | None = None


class _TextOptions(Struct, frozen=True):
    format: Json | None = None


class ResponsesRequest(requests.Asked, Struct):
    input: Content = []
    instructions: str = ""
    max_output_tokens: Annotated[int, Meta(ge=1, lt=2**31)] | None = None
    tool_choice: Literal["none", "auto", "required"] | Json = "auto"
    parallel_tool_calls: bool = True
    text: _TextOptions = _TextOptions()
    reasoning: _Reasoning = _Reasoning()
    include: list[str] = []


class _Named(Struct, kw_only=True):
    name: Name
    namespace: Name = ""

    @property
    def chat_name(self) -> str:
        """Chat completions have no namespaces."""
        return f"{self.namespace}__{self.name}" if self.namespace else self.name


class Function(_Named):
    description: str = ""
    parameters: Json = {}
    strict: bool | None = None


class _Grammar(Struct, frozen=True):
    syntax: str = ""
    definition: str = ""


class CustomTool(Function):
    """A tool that takes free text. The model sees a function of one string."""

    format: _Grammar = _Grammar()


class _Namespace(Struct):
    name: Name
    tools: list[Json]


class _Allowed(Struct):
    tools: list[Json]
    mode: Literal["auto", "required"] = "auto"


class _Message(Struct):
    role: Literal["user", "assistant", "system", "developer"]
    content: Content


class _Call(_Named):
    call_id: str
    arguments: str


class _CustomCall(_Named):
    call_id: str
    input: str


class _Result(_Named, kw_only=True):
    output: Content
    call_id: str = ""
    name: Name = ""


class _Thought(Struct):
    content: list[Text] = []
    summary: list[Text] = []
    encrypted_content: str = ""


class _Refusal(Struct):
    refusal: str


class _Image(Struct):
    image_url: str
    detail: str = "auto"


def to_chat(body: Json, asked: ResponsesRequest) -> Json:
    """Raises ApiError."""
    request_fields.refuse(body, _NEED_STATE, "the Responses API", STATELESS)
    request_fields.refuse(body, _NOT_IMPLEMENTED, "the Responses API")
    if _LOGPROBS in asked.include:
        raise ApiError(f"{_LOGPROBS} in include is not supported: omit it", param="include", code="unsupported_value")
    effort = asked.reasoning.effort
    thinks = None if effort is None else effort != "none"
    chat = requests.settings(body, asked, thinks=thinks, effort=effort if thinks else None)
    chat |= {"messages": _messages(asked), "max_tokens": asked.max_output_tokens, **_tools(asked)}
    form = asked.text.format or {"type": "text"}
    if form.get("type") == "json_object":
        chat["response_format"] = {"type": "json_object"}
    elif form.get("type") != "text":
        chat["response_format"] = requests.schema_format(form, "text.format")
    return requests.given(chat)


def functions(asked: ResponsesRequest) -> dict[str, Function]:
    """By the names that the model sees. Raises ApiError."""
    by_name: dict[str, Function] = {}
    for tool in _functions(asked.tools, "tools"):
        if by_name.setdefault(tool.chat_name, tool) != tool:
            raise ApiError(f"two tools have the name {tool.chat_name!r}: rename one", param="tools")
    return by_name


def allowed(asked: ResponsesRequest) -> dict[str, Function]:
    """The functions that a choice of `allowed_tools` leaves. Raises ApiError."""
    offered, choice = functions(asked), asked.tool_choice
    if not isinstance(choice, dict) or choice.get("type") != "allowed_tools":
        return offered
    names = {tool.chat_name for tool in _functions(read(choice, _Allowed, "tool_choice").tools, "tool_choice.tools")}
    return {name: tool for name, tool in offered.items() if name in names}


def packed(reasoning: str) -> str:
    """Its `encrypted_content`, without which some clients do not send it back."""
    return _PACKED + base64.b64encode(reasoning.encode()).decode()


def _reasoning(thought: _Thought, where: str) -> str:
    if thought.content or not thought.encrypted_content.startswith(_PACKED):
        return "\n".join(part.text for part in thought.content or thought.summary)
    try:
        return base64.b64decode(thought.encrypted_content.removeprefix(_PACKED), validate=True).decode()
    except ValueError as error:
        raise ApiError(f"{where}.encrypted_content is damaged: send it unchanged, or omit it", param=where) from error


def _functions(tools: list[Json], path: str, namespace: str = "") -> Iterator[Function]:
    for kind, fields, where in each(tools, path):
        if kind in _TOOLS:
            yield read({"namespace": namespace} | fields, CustomTool if kind == "custom" else Function, where)
        elif kind == "namespace" and not namespace:
            group = read(fields, _Namespace, where)
            yield from _functions(group.tools, f"{where}.tools", group.name)
        else:
            for_codex = '. In Codex, set web_search = "disabled"' if kind == "web_search" else ""
            raise unsupported(kind, where, f"send only tools of the type function or custom{for_codex}")


def _tools(asked: ResponsesRequest) -> Json:
    choice = asked.tool_choice
    if isinstance(choice, dict):
        if choice.get("type") in _TOOLS:
            choice = requests.function(read(choice, _Named, "tool_choice").chat_name)
        elif choice.get("type") == "allowed_tools":
            choice = read(choice, _Allowed, "tool_choice").mode
        else:
            raise unsupported(choice.get("type"), "tool_choice", "choose a function")
    return requests.tool_fields(list(map(_chat_tool, allowed(asked).values())), choice, asked.parallel_tool_calls)


def _chat_tool(tool: Function) -> Json:
    description, parameters = tool.description, tool.parameters or {"type": "object", "properties": {}}
    if isinstance(tool, CustomTool):
        parameters = {"type": "object", "properties": {"input": {"type": "string"}}, "required": ["input"]}
        if tool.format.definition:
            description += f"\nThe input must match this {tool.format.syntax} grammar:\n{tool.format.definition}"
    return requests.function(tool.chat_name, description=description, parameters=parameters, strict=tool.strict)


def _messages(asked: ResponsesRequest) -> list[Json]:
    conversation = Conversation()
    if asked.instructions:
        conversation.add("system", text_part(asked.instructions))
    items = [{"role": "user", "content": asked.input}] if isinstance(asked.input, str) else asked.input
    answered = {str(item["call_id"]) for item in items if item.get("type") in _RESULTS and item.get("call_id")}
    for kind, item, where in each(items, "input", "message"):
        if kind == "item_reference" or requests.given(item).keys() == {"id"}:
            raise unsupported("item_reference", where, f"{STATELESS}, as clients do with `store: false`")
        if kind == "message":
            message = read(item, _Message, where)
            for part in _parts(message.content, f"{where}.content"):
                conversation.add(message.role, part)
        elif kind == "function_call":
            call = read(item, _Call, where)
            conversation.add_call(call.call_id, call.chat_name, call.arguments or "{}")
        elif kind == "custom_tool_call":
            custom = read(item, _CustomCall, where)
            arguments = msgspec.json.encode({"input": custom.input}).decode()
            conversation.add_call(custom.call_id, custom.chat_name, arguments)
        elif kind in _RESULTS:
            _add_result(conversation, read(item, _Result, where), where, answered)
        elif kind == "reasoning":
            conversation.add_reasoning(_reasoning(read(item, _Thought, where), where))
        else:
            raise unsupported(kind, where, "send messages, reasoning, function calls and their outputs")
    return conversation.messages("input")


def _add_result(conversation: Conversation, result: _Result, where: str, answered: set[str]) -> None:
    """One without a `call_id` belongs to the first open call of its name, unless that is among the
    ids in `answered`. Without such a call it is the user's text, as templates need one."""
    parts, name = list(_parts(result.output, f"{where}.output")), result.name and result.chat_name
    open_calls = (call_id for call_id in conversation.open_calls(name) if call_id not in answered)
    if (call_id := result.call_id or next(open_calls, None)) is not None:
        conversation.add_result(call_id, parts, where)
    else:
        for part in (text_part(f"Output of {name or 'a tool'}:"), *parts):
            conversation.add("user", part)


def _parts(content: Content, path: str) -> Iterator[Json]:
    for kind, part, where in each(content, path):
        if kind in ("input_text", "output_text", "text"):
            yield text_part(read(part, Text, where).text)
        elif kind == "refusal":
            yield text_part(read(part, _Refusal, where).refusal)
        elif kind == "input_image":
            request_fields.refuse(part, {"file_id": ()}, "images", "send image_url")
            image = read(part, _Image, where)
            yield requests.image_part(image.image_url, image.detail if image.detail in ("low", "high") else None)
        else:
            raise unsupported(kind, where, "send input_text or input_image")
