"""Rewrites of a chat's messages, each for a rule that some chat templates have.

Rule 1: a rewrite returns equal messages if they keep its rule already.
Rule 2: a further turn does not change how earlier ones are rewritten, so their cached prompt stays
        valid.
"""

from __future__ import annotations

import hashlib
from typing import Any, Final, TypeAlias

import msgspec
from msgspec import Struct

Json: TypeAlias = dict[str, Any]
Messages: TypeAlias = list[Json]

NO_IMAGE: Final = "[An image was here, which you cannot see.]"
NO_RESULT: Final = "[This call has no result.]"
ID_CHARACTERS: Final = 9
"""What Mistral's templates demand of a call's id."""
_SYSTEM: Final = ("system", "developer")


class _Part(Struct):
    type: str
    text: str | None = None


class _Function(Struct):
    arguments: str


class _Call(Struct):
    function: _Function
    id: str | None = None


class _Message(Struct):
    role: str
    content: str | list[_Part] | None = None
    tool_calls: list[_Call] | None = None
    tool_call_id: str | None = None


def is_conversation(messages: object) -> bool:
    """Whether the functions below can read these."""
    try:
        return bool(msgspec.convert(messages, list[_Message]))
    except msgspec.ValidationError:
        return False


def with_valid_arguments(messages: Messages) -> Messages:
    """Engines parse the arguments of earlier calls, also of one that the token limit has cut."""

    def valid(call: Json) -> Json:
        arguments = call["function"]["arguments"]
        try:
            msgspec.json.decode(arguments, type=dict[str, msgspec.Raw])
        except (msgspec.MsgspecError, RecursionError):
            arguments = msgspec.json.encode({"invalid_arguments": arguments} if arguments.strip() else {}).decode()
        return call | {"function": call["function"] | {"arguments": arguments}}

    return [one | {"tool_calls": list(map(valid, _calls(one)))} if _calls(one) else one for one in messages]


def with_short_ids(messages: Messages) -> Messages:
    def short(fields: Json, name: str) -> Json:
        if len(call_id := fields.get(name) or "") == ID_CHARACTERS and call_id.isalnum():
            return fields
        return fields | {name: hashlib.sha256(call_id.encode()).hexdigest()[:ID_CHARACTERS]}

    def rewritten(message: Json) -> Json:
        if calls := _calls(message):
            return message | {"tool_calls": [short(call, "id") for call in calls]}
        return short(message, "tool_call_id") if message["role"] == "tool" else message

    return list(map(rewritten, messages))


def with_named_results(messages: Messages) -> Messages:
    names, found = dict[str | None, object](), []
    for message in messages:
        names |= {call.get("id"): call["function"].get("name") for call in _calls(message)}
        name = message["role"] == "tool" and names.get(message.get("tool_call_id"))
        found.append({"name": name} | message if name else message)
    return found


def without_text_beside_calls(messages: Messages) -> Messages:
    return [one | {"content": ""} if _calls(one) and one.get("content") else one for one in messages]


def without_reasoning(messages: Messages) -> Messages:
    return [{name: one[name] for name in one if name not in ("reasoning", "reasoning_content")} for one in messages]


def with_single_calls(messages: Messages) -> Messages:
    """Each call is a turn of its own, which its result follows."""
    turns: list[Messages] = []
    unanswered: dict[str | None, list[Messages]] = {}  # the turns of the latest calls, by their ids
    for message in messages:
        if calls := _calls(message):
            unanswered = {}
            for at, call in enumerate(calls):
                turns.append([({"role": "assistant", "content": ""} if at else message) | {"tool_calls": [call]}])
                unanswered.setdefault(call.get("id") or None, []).append(turns[-1])
        elif message["role"] == "tool" and (waiting := unanswered.get(message.get("tool_call_id") or None)):
            waiting.pop(0).append(message)
        else:
            turns.append([message])
    return [message for turn in turns for message in turn]


def without_result_images(messages: Messages) -> Messages:
    """A tool's images are in its result, or in a message of the user right after it."""
    placeholder, found = {"type": "text", "text": NO_IMAGE}, list(messages)
    for at, message in enumerate(messages):
        is_result = any(one["role"] == "tool" for one in messages[max(at - 1, 0) : at + 1])
        if is_result and isinstance(parts := message.get("content"), list):
            found[at] = message | {"content": [placeholder if one["type"] == "image_url" else one for one in parts]}
    return found


def with_one_system_message(messages: Messages) -> Messages:
    """The leading ones are joined, and later ones become the user's."""
    leading = next((at for at, one in enumerate(messages) if one["role"] not in _SYSTEM), len(messages))
    first = [_joined(messages[:leading]) | {"role": "system"}] if leading else []
    return first + [one | {"role": "user"} if one["role"] in _SYSTEM else one for one in messages[leading:]]


def with_alternating_roles(messages: Messages) -> Messages:
    """The user begins, and speaks again only after an answer. So its text after a tool's result is
    appended to that result, or to a placeholder for it. An empty answer does not count."""
    turns: list[Messages] = []
    for message in messages:
        if message["role"] == "user" and turns:
            unanswered = [call.get("id") for call in _calls(turns[-1][-1])]
            turns += [[{"role": "tool", "tool_call_id": one, "content": NO_RESULT}] for one in unanswered]
        role, previous = message["role"], turns[-1][0]["role"] if turns else "system"
        if role == "assistant" and not (message.get("content") or _calls(message)):
            continue
        is_appended = (previous, role) == ("tool", "user") and _is_text(_parts(message))
        if is_appended or (previous == role and role in ("user", "assistant")):
            turns[-1].append(message)
            continue
        if role == "assistant" and previous in _SYSTEM:
            turns.append([{"role": "user", "content": ""}])
        turns.append([message])
    return list(map(_joined, turns))


def _joined(messages: Messages) -> Json:
    if len(messages) == 1:
        return messages[0]
    parts = [part for one in messages for part in _parts(one)]
    content = "\n\n".join(part.get("text") or "" for part in parts) if _is_text(parts) else parts
    calls = [call for one in messages for call in _calls(one)]
    return messages[0] | {"content": content} | ({"tool_calls": calls} if calls else {})


def _calls(message: Json) -> list[Json]:
    return message.get("tool_calls") or []


def _parts(message: Json) -> list[Json]:
    content = message.get("content") or []
    return [{"type": "text", "text": content}] if isinstance(content, str) else content


def _is_text(parts: list[Json]) -> bool:
    return all(part["type"] == "text" for part in parts)
