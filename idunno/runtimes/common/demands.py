"""Holds a chat completion against its request, since servers ignore the fields that they lack.

Rule 1: a tool call that the request forbids never reaches the client, which would run it.
Rule 2: what the response lacks gets a note. A client can often go on, which an error would prevent.
Rule 3: a whole completion is read as one chunk, so it is treated as its stream would be.
"""

from __future__ import annotations

import io
from contextlib import closing
from dataclasses import dataclass, field, replace
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from idunno.base.text import join_notes
from idunno.models.openai import ApiError, Reply, Steps
from idunno.runtimes.common.conversations import Json

CALLS_MAX: Final = 4096
"""Of one choice."""
PIECES_MAX: Final = 256
"""How many pieces of a call are held while its name is not that of an allowed tool."""
CHARACTERS_MAX: Final = 4 * 2**20
"""The JSON of a longer response is not checked."""


class _Piece(Struct):
    index: int | None = None
    id: str | None = None


class _Delta(Struct):
    tool_calls: list[_Piece] | None = None


class _Choice(Struct):
    index: Annotated[int, Meta(ge=0, lt=2**16)] | None = None
    delta: _Delta | None = None
    message: _Delta | None = None


@dataclass(slots=True)
class _Call:
    id: str | None
    name: str = ""
    held: list[Json] = field(default_factory=list)
    position: int | None = None
    """Among the calls that the client gets. None: it does not get this one, or not yet."""


@dataclass(slots=True)
class _Answer:
    """What has arrived of one choice."""

    calls: dict[int | None, _Call] = field(default_factory=dict)  # the latest for each index
    made: int = 0
    passed: int = 0
    text: io.StringIO = field(default_factory=io.StringIO)


def with_allowed_tools(body: Json) -> Json:
    """The request without the tools that its tool_choice excludes."""
    mode, names = _tool_choice(body)
    if mode == "none":
        return {name: one for name, one in body.items() if name not in ("tools", "tool_choice", "parallel_tool_calls")}
    tools = [tool for tool in _tools(body) if _name(tool) in (names or ())]
    return body | {"tools": tools} if tools else body


class Demands:
    """What a chat request demands of its response. `note`: on how the request was changed."""

    def __init__(self, body: Json, note: str = "") -> None:
        self.has_events = False
        self._mode, self._names = _tool_choice(body)
        self._is_parallel = body.get("parallel_tool_calls") is not False
        form = body.get("response_format")
        self._is_json = isinstance(form, dict) and form.get("type") in ("json_object", "json_schema")
        self._answers: dict[int, _Answer] = {}
        self._characters = 0
        self._notes = {note: None}

    def enforce(self, steps: Steps) -> Steps:
        """The steps of the response, without forbidden calls. An event has the notes if there is a
        new one. Raises ApiError."""
        sent = ""
        with closing(steps):
            while True:
                try:
                    step = next(steps)
                except StopIteration as stop:
                    reply: Reply = stop.value
                    break
                if isinstance(step, dict):
                    self.has_events = True
                    self._correct(step)
                    if (note := join_notes(*self._notes)) != sent:
                        step["note"] = sent = note
                yield step
        if isinstance(reply.body, dict):
            self._correct(reply.body)
        return replace(reply, note=join_notes(reply.note, *self._notes))

    def _correct(self, chunk: Json) -> None:
        """Change a completion, or its next chunk, in place."""
        if self._names is None and self._is_parallel and not self._is_json:
            return
        try:
            msgspec.convert(choices := chunk.get("choices") or [], list[_Choice])
        except msgspec.ValidationError as error:
            raise ApiError(f"the model's response is not a chat completion: {error}", 502) from error
        for choice in choices:
            answer = self._answers.setdefault(choice.get("index") or 0, _Answer())
            is_whole = bool(choice.get("message"))
            delta = choice.get("message") or choice.get("delta") or {}
            if delta.get("tool_calls"):
                pieces = [one for piece in delta.pop("tool_calls") for one in self._passed(answer, piece, is_whole)]
                delta |= {"tool_calls": pieces} if pieces else {"content": delta.get("content") or ""}
            if self._is_json and isinstance(delta.get("content"), str) and self._characters <= CHARACTERS_MAX:
                self._characters += answer.text.write(delta["content"])
            if is_whole or choice.get("finish_reason"):
                self._end(answer, choice)

    def _passed(self, answer: _Answer, piece: Json, is_whole: bool) -> list[Json]:
        """The pieces that the client gets now."""
        call, name = answer.calls.get(piece.get("index")), _name(piece)
        # Some servers give all calls the same index.
        if call is None or is_whole or (name and piece.get("id") not in (None, "", call.id)):
            call = answer.calls[piece.get("index")] = _Call(piece.get("id"))
            answer.made += 1
            if answer.made > CALLS_MAX:
                raise ApiError("the model's response has too many tool calls: set a lower limit of tokens", 500)
        if call.position is not None:
            return [piece | {"index": call.position}]
        if len(call.held) >= PIECES_MAX or (answer.passed and not self._is_parallel):
            return []
        call.held.append(piece)
        if name != call.name:  # some repeat it in each piece
            call.name += name
        if self._names is not None and call.name not in self._names:
            return []
        call.position, answer.passed = answer.passed, answer.passed + 1
        return call.held if is_whole else [one | {"index": call.position} for one in call.held]

    def _end(self, answer: _Answer, choice: Json) -> None:
        if answer.passed < answer.made:
            self._notes["left out tool calls that tool_choice or parallel_tool_calls does not allow"] = None
        if answer.passed or choice.get("finish_reason") in ("length", "content_filter"):
            return
        if choice.get("finish_reason") == "tool_calls":
            choice["finish_reason"] = "stop"
        if self._mode == "required":
            self._notes["the model has not made the tool call that tool_choice requires"] = None
        if self._is_json and self._characters <= CHARACTERS_MAX:
            try:
                msgspec.json.decode(answer.text.getvalue(), type=msgspec.Raw)
            except (msgspec.MsgspecError, RecursionError):
                self._notes["the response is not JSON, although that format was requested"] = None


def _tool_choice(body: Json) -> tuple[str, set[str] | None]:
    """Its mode, and the tools that may be called. None: any, since agents correct a wrong name."""
    match body.get("tool_choice"):
        case "none":
            return "none", set()
        case "required":
            return "required", set(map(_name, _tools(body)))
        case {"allowed_tools": {"mode": str(mode), "tools": list(tools)}}:
            return mode, set(map(_name, tools))
        case named if _name(named):
            return "required", {_name(named)}
    return "auto", None


def _tools(body: Json) -> list[object]:
    return tools if isinstance(tools := body.get("tools"), list) else []


def _name(named: object) -> str:
    """Of a tool, a call of one, or the choice of one."""
    match named:
        case {"function": {"name": str(name)}} | {"custom": {"name": str(name)}}:
            return name
    return ""
