"""What the translators of requests share: reading fields, and building a chat completion."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import groupby, islice
from operator import itemgetter
from typing import Any, Final

import msgspec

from idunno.plugins.protocols.interface.data import request_fields
from idunno.plugins.protocols.interface.errors import ApiError

type Json = dict[str, Any]
type Content = str | list[Json]

STATELESS: Final = "nothing is stored, so send the whole conversation with each request"
OPEN_CALLS_MAX: Final = 128
"""How many calls are searched for a result without an id. Other requests wait meanwhile."""
_SAMPLING: Final = (
    *("temperature", "top_p", "top_k", "min_p", "seed", "logit_bias", "ignore_eos"),
    *("frequency_penalty", "presence_penalty", "repeat_penalty", "repetition_penalty"),
)
_OF_CHAT: Final = {
    **request_fields.CONSTRAINTS,
    **request_fields.GENERATION,
    **request_fields.SAMPLING,
    **dict.fromkeys(("messages", "max_tokens", "stop", "response_format"), ()),
}


class Asked(msgspec.Struct, kw_only=True):
    """The fields that both APIs have."""

    model: str
    stream: bool = False
    tools: list[Json] = []
    chat_template_kwargs: Json = {}


class Text(msgspec.Struct):
    text: str


class Schema(msgspec.Struct):
    schema: Json
    name: str = "response"
    description: str | None = None
    strict: bool | None = None


def given(fields: Mapping[str, Any]) -> Json:
    return {name: value for name, value in fields.items() if value is not None}


def read[T](fields: Json, kind: type[T], where: str = "") -> T:
    """Null counts as absent. `where`: the path of the object in the request. Raises ApiError."""
    try:
        return msgspec.convert(given(fields), kind)
    except msgspec.ValidationError as error:
        why, _, inner = str(error).partition(" - at `$")
        path = (where + inner.rstrip("`")).lstrip(".")
        raise ApiError(f"{path or 'the request'} is not valid: {why[:200]}", param=path or None) from error


def each(objects: Content, where: str, default_type: str = "") -> Iterator[tuple[str, Json, str]]:
    """The type of each object, itself and its path. A string stands for one text."""
    for index, fields in enumerate([text_part(objects)] if isinstance(objects, str) else objects):
        yield str(fields.get("type") or default_type), fields, f"{where}[{index}]"


def unsupported(kind: object, where: str, advice: str) -> ApiError:
    message = f"the type {str(kind)[:60]!r} of {where} is not supported: {advice}"
    return ApiError(message, param=where, code="unsupported_value")


def text_part(text: str) -> Json:
    return {"type": "text", "text": text}


def image_part(url: str, detail: str | None = None) -> Json:
    return {"type": "image_url", "image_url": given({"url": url, "detail": detail})}


def function(name: str, **fields: Any) -> Json:
    """A tool, a call of one, or the choice of one."""
    return {"type": "function", "function": {"name": name, **given(fields)}}


def schema_format(fields: Json, where: str) -> Json:
    if fields.get("type") != "json_schema":
        raise unsupported(fields.get("type"), where, "use json_schema")
    return {"type": "json_schema", "json_schema": given(msgspec.structs.asdict(read(fields, Schema, where)))}


def settings(body: Json, asked: Asked, *, thinks: bool | None, effort: str | None) -> Json:
    """A chat request's sampling, streaming and reasoning. Raises ApiError."""
    others = {name: value for name, value in body.items() if name not in _SAMPLING + asked.__struct_fields__}
    request_fields.refuse(others, _OF_CHAT, "this API", "use the API's own field, or /v1/chat/completions")
    chat = {"model": asked.model, **given({name: body.get(name) for name in _SAMPLING})}
    if asked.stream:
        chat |= {"stream": True, "stream_options": {"include_usage": True}}
    # As fields, these are refused for a model that does not reason. But agents always send them.
    if variables := given({"enable_thinking": thinks, "reasoning_effort": effort}) | asked.chat_template_kwargs:
        chat["chat_template_kwargs"] = variables
    return chat


def tool_fields(tools: list[Json], choice: str | Json, is_parallel: bool) -> Json:
    """Raises ApiError."""
    if isinstance(choice, dict):  # llama-server would ignore the name
        tools = [tool for tool in tools if tool["function"]["name"] == choice["function"]["name"]]
        choice = "required"
    if choice == "required" and not tools:
        raise ApiError("tool_choice asks for a tool that is not in tools", param="tool_choice")
    return {"tools": tools, "tool_choice": choice, "parallel_tool_calls": is_parallel} if tools else {}


class Conversation:
    """Builds messages that strict chat templates take: one system message, which is the first, and
    no two of the user or the assistant in a row. A further turn never changes the earlier ones, so
    their cached prompt stays valid."""

    def __init__(self) -> None:
        self._parts: list[tuple[str, Json]] = []
        self._calls: dict[str, int] = {}  # the position of each id
        self._open: dict[str, str] = {}  # the names of the last turn's calls without a result, by id

    def add(self, role: str, part: Json) -> None:
        if role in ("system", "developer"):
            role = "user" if self._parts and self._parts[-1][0] != "system" else "system"
        if role == "assistant" and self._parts and self._parts[-1][0] != role:
            self._open.clear()
        self._parts.append((role, part))

    def add_reasoning(self, text: str) -> None:
        if text:
            self.add("assistant", {"type": "reasoning", "text": text})

    def add_call(self, call_id: str, name: str, arguments: str) -> None:
        self._calls[call_id] = len(self._parts)
        self.add("assistant", {"id": call_id, **function(name, arguments=arguments)})
        self._open[call_id] = name

    def open_calls(self, name: str) -> Iterator[str]:
        """The ids of the last turn's calls that lack a result. Without a `name`, of any tool."""
        return (call_id for call_id, called in islice(self._open.items(), OPEN_CALLS_MAX) if name in ("", called))

    def add_result(self, call_id: str, parts: list[Json], where: str) -> None:
        """Raises ApiError."""
        if call_id not in self._calls:
            raise ApiError(
                f"{where} is the result of {call_id[:80]!r}, but no call has that id: {STATELESS}", param=where
            )
        self._open.pop(call_id, None)
        message = {"role": "tool", "tool_call_id": call_id, "content": _joined(parts, "text")}
        self.add("user", {"type": "result", "message": message, "position": self._calls[call_id]})
        for image in _of_type(parts, "image_url"):  # only a user's message may have one
            self.add("user", image)

    def messages(self, where: str) -> list[Json]:
        """Raises ApiError."""
        if not self._parts:
            raise ApiError(f"{where} is empty: send at least one message", param=where)
        turns = groupby(self._parts, itemgetter(0))
        return [message for role, turn in turns for message in _turn(role, [part for _, part in turn])]


def _turn(role: str, parts: list[Json]) -> Iterator[Json]:
    # Clients send results as they finish, but many templates omit their ids.
    results = sorted(_of_type(parts, "result"), key=itemgetter("position"))
    yield from (result["message"] for result in results)
    if len(parts) > len(results):
        content = _of_type(parts, "text", "image_url") if _of_type(parts, "image_url") else _joined(parts, "text")
        reasoning, calls = _joined(parts, "reasoning") or None, _of_type(parts, "function") or None
        yield given({"role": role, "content": content, "reasoning_content": reasoning, "tool_calls": calls})


def _of_type(parts: list[Json], *kinds: str) -> list[Json]:
    return [part for part in parts if part["type"] in kinds]


def _joined(parts: list[Json], kind: str) -> str:
    return "\n".join(part["text"] for part in _of_type(parts, kind) if part["text"])
