"""Changes a chat request that a server or a chat template has refused, so that it can be sent again
(see `idunno docs chat-compatibility`).

Rule 1: the words of a refusal choose the repair. Templates have words of their own, so for a
        template each repair is tried in the end.
Rule 2: each repair has a note.
Rule 3: nothing is remembered, so one caller's request never changes another's.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from idunno.base.text import join_notes
from idunno.models.openai import TOO_LONG, ApiError
from idunno.runtimes.common import conversations
from idunno.runtimes.common.conversations import Json, Messages

REPAIRS_MAX: Final = 20
"""Of one request: enough for each rewrite and each effort."""
EFFORTS: Final = ("minimal", "low", "medium", "high", "xhigh", "max")
_EFFORT: Final = "reasoning_effort"
_VARIABLES: Final = "chat_template_kwargs"
NEW_LIMIT: Final = "max_completion_tokens"
OLD_LIMIT: Final = "max_tokens"

# In lower case, the words of vLLM, SGLang, Ollama, llama.cpp and text-generation-inference.
_OF_TEMPLATE: Final = re.compile(r"jinja|\btemplate\b|while executing \w+ at line|must alternate")
_OF_REQUEST: Final = re.compile(r"image input|think value")
_OF_EFFORT: Final = re.compile(r"effort|reasoning value|think value|support thinking")
_OF_LIMIT: Final = re.compile(r"max_\w{0,11}tokens|output|completion|requested")
_LIMIT_TOO_LARGE: Final = re.compile(r"max_\w{0,11}tokens.{0,30}(too large|not be greater|be <=|less than or|exceed)")
_CONTEXT: Final = re.compile(r"(?:context length (?:is |of |\()|must be <= )(\d{1,10})")
_PROMPT: Final = re.compile(
    r"(?<!at least )(?<!bound for )\b(\d{1,10}) (?:`?inputs?`? tokens|in the messages|tokens from the input)"
)
_QUOTE: Final = re.compile(r"""['"]input['"]:|input_value=""")
"""From here on, pydantic quotes the request, whose text must not choose a repair."""


class Rewrite(NamedTuple):
    """A change of the messages, with the pattern of the refusals that call for it."""

    apply: Callable[[Messages], Messages]
    note: str
    refusal: str = ""


ARGUMENTS: Final = Rewrite(
    conversations.with_valid_arguments, "the arguments of an earlier tool call were no JSON object, and were put in one"
)
IMAGES: Final = Rewrite(
    conversations.without_result_images,
    "the model does not take the images in or after tool results, and got a placeholder for each",
    r"image|multi-?modal|vision|after role .tool",
)
SINGLE_CALLS: Final = Rewrite(
    conversations.with_single_calls,
    "for the chat template, each earlier tool call became a turn of its own",
    r"(single|one) (tool|call)",
)
_REWRITES: Final = (
    Rewrite(
        conversations.with_one_system_message,
        "for the chat template, system messages were joined to the first one, or became the user's",
        r"system|developer",
    ),
    Rewrite(
        conversations.with_alternating_roles,
        "for the chat template, messages were joined so that the user and the assistant alternate",
        r"alternate|after role|assistant message must have|must start with|number of function calls",
    ),
    SINGLE_CALLS,
    Rewrite(conversations.with_short_ids, "for the chat template, earlier tool calls got other ids", r"[ _]ids?\b"),
    Rewrite(conversations.with_named_results, "for the chat template, tool results got names", r"have a name"),
    IMAGES,
)
_OMISSIONS: Final = (
    Rewrite(
        conversations.without_reasoning,
        "for the chat template, earlier reasoning was left out",
        r"only text .{0,80} in assistant",
    ),
    Rewrite(
        conversations.without_text_beside_calls,
        "for the chat template, the text beside earlier tool calls was left out",
        r"both content and tool",
    ),
)
"""These lose what the model has written, so they are the last to be tried."""


class _Repair(NamedTuple):
    body: Json
    subject: str
    """A later note on the same subject replaces this one's."""
    note: str


def is_refusal(error: ApiError) -> bool:
    """Whether the request is at fault. llama-server responds with 500 if its template refuses."""
    words = str(error).lower()
    if error.http_status == 500:
        return bool(_OF_TEMPLATE.search(words) or _OF_REQUEST.search(words))
    return error.http_status in (400, 422)


def without_trace(message: str) -> str:
    """llama.cpp quotes the template's source before it gives the reason."""
    return re.sub(r"(?s)\A(?>.*While executing \w+ at line).*?Error: (Jinja Exception: )?", "", message)


class ChatRequest:
    """The body of a chat request, with the notes on how it was changed."""

    def __init__(self, body: Json) -> None:
        self.body, self._given = body, body
        self._notes: dict[str, str] = {}
        self._efforts = [_effort(body)]  # those that were sent
        self._repairs = 0
        self._is_readable = conversations.is_conversation(body.get("messages"))  # if not, the server judges it
        self.rewrite(ARGUMENTS)  # the words of that refusal are those of any JSON parser

    @property
    def note(self) -> str:
        return join_notes(*self._notes.values())

    def rewrite(self, rewrite: Rewrite) -> None:
        if self._is_readable:
            self._apply(self._rewritten(rewrite))

    def add_spellings(self) -> None:
        """Add Ollama's names for reasoning to llama.cpp's. Each ignores those of the other."""
        if not self._is_readable:
            return
        messages = [
            {"reasoning": one["reasoning_content"]} | one if one.get("reasoning_content") else one
            for one in self.body["messages"]
        ]
        effort = "none" if _variables(self.body).get("enable_thinking") is False else _effort(self.body)
        self.body = ({_EFFORT: effort} if effort else {}) | self.body | {"messages": messages}

    def repair(self, error: ApiError) -> bool:
        """Returns whether `body` has changed, and is worth sending."""
        self._repairs += 1
        if self._repairs > REPAIRS_MAX or not (self._is_readable and is_refusal(error)):
            return False
        return any(map(self._apply, self._candidates(error)))

    def _apply(self, repair: _Repair) -> bool:
        if repair.body == self.body:
            return False
        self.body, self._notes[repair.subject] = repair.body, repair.note
        self._efforts.append(_effort(self.body))
        return True

    def _candidates(self, error: ApiError) -> Iterator[_Repair]:
        """The likeliest first."""
        message = _QUOTE.split(str(error), maxsplit=1)[0]
        words = f"{without_trace(message)} {error.param or ''}".lower()
        is_template = bool(_OF_TEMPLATE.search(message.lower()))
        if TOO_LONG.search(words) or _LIMIT_TOO_LARGE.search(words):
            yield from self._lower_limits(words.replace(",", ""))  # as in 32,768
            return
        if "chat_template" in words and _variables(self.body).keys() <= {"enable_thinking", _EFFORT}:
            yield self._without_field(_VARIABLES)
        if _OF_EFFORT.search(words):
            yield from self._other_efforts(words, is_template=is_template)
        else:
            yield from map(self._without_thoughts, sorted(set(re.findall(r"\breasoning(?:_content)?\b", words))))
        yield from (self._rewritten(one) for one in _REWRITES + _OMISSIONS if re.search(one.refusal, words))
        if is_template:
            yield from map(self._rewritten, _REWRITES)
            yield from self._other_efforts(words, is_template=True)
            yield from map(self._rewritten, _OMISSIONS)
        # What the client has not sent must never be why its request fails.
        if _EFFORT not in self._given:
            yield self._without_field(_EFFORT)
        if not any("reasoning" in one for one in self._given["messages"]):
            yield self._without_thoughts("reasoning")

    def _rewritten(self, rewrite: Rewrite) -> _Repair:
        return _Repair(self.body | {"messages": rewrite.apply(self.body["messages"])}, rewrite.note, rewrite.note)

    def _lower_limits(self, words: str) -> Iterator[_Repair]:
        limits = {name: self.body[name] for name in (NEW_LIMIT, OLD_LIMIT) if type(self.body.get(name)) is int}
        context, prompt = _CONTEXT.search(words), _PROMPT.search(words)
        room = int(context[1]) - int(prompt[1]) if context and prompt else None
        if not limits or not _OF_LIMIT.search(words) or (room is not None and room < 1):
            return
        note = "the limit of output tokens was lowered to what the server has room for"
        if room is not None:
            lowered = {name: min(one, room) for name, one in limits.items()}
            yield _Repair(self.body | lowered, "limit", f"{note}: {room}")
        # vLLM may give only a lower bound of the prompt. Without a limit, it uses the room it has.
        yield _Repair(_without(self.body, *limits), "limit", note)

    def _other_efforts(self, words: str, *, is_template: bool) -> Iterator[_Repair]:
        """The nearest first, and the higher of two. At last the model's default."""
        asked, current, variables = self._efforts[0], _effort(self.body), _variables(self.body)
        if current not in (*EFFORTS, "none"):  # a mistake, which its caller should see
            return
        if asked in EFFORTS and current != "none":
            untried = [one for one in reversed(EFFORTS) if one not in self._efforts]
            named = [one for one in untried if re.search(rf"\b{one}\b", words)]
            if efforts := named or (untried if is_template else []):
                effort = min(efforts, key=lambda one: abs(EFFORTS.index(one) - EFFORTS.index(asked)))
                fields: Json = {_EFFORT: effort} if _EFFORT in self.body else {}
                fields |= {_VARIABLES: variables | {_EFFORT: effort}} if _EFFORT in variables else {}
                yield _Repair(self.body | fields, "effort", f"the model has no reasoning effort {asked}: used {effort}")
        yield self._without_field(_EFFORT)
        if _EFFORT in variables:
            note = f"the model has no reasoning effort {asked}: used its default"
            yield _Repair(self.body | {_VARIABLES: _without(variables, _EFFORT)}, "effort", note)

    def _without_field(self, name: str) -> _Repair:
        return _Repair(_without(self.body, name), name, f"left out {name}, since the server refused the request")

    def _without_thoughts(self, name: str) -> _Repair:
        body = self.body | {"messages": [_without(one, name) for one in self.body["messages"]]}
        return _Repair(body, name, f"left out the field {name} of messages, since the server refused the request")


def _variables(body: Json) -> Json:
    return variables if isinstance(variables := body.get(_VARIABLES), dict) else {}


def _effort(body: Json) -> str:
    effort = body.get(_EFFORT) or _variables(body).get(_EFFORT)
    return effort if isinstance(effort, str) else ""


def _without(fields: Json, *names: str) -> Json:
    return {name: value for name, value in fields.items() if name not in names}
