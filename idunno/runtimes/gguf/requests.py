# Turns a request of the OpenAI API into one for llama.cpp.
#
# Rule 1: only the fields of the structs below reach llama.cpp. It has others that read or write
#         files, fetch URLs, or cut the prompt.
# Rule 2: a field of the OpenAI API that would change the response, and is not implemented, is
#         refused.
from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta, Struct

from idunno.models.openai import ApiError, Call
from idunno.runtimes.gguf.header import Header

CHOICES_MAX: Final = 128
COMPLETION_TOKENS: Final = 16
"""OpenAI's default for /v1/completions."""
SEEDS: Final = 2**32 - 1
"""llama.cpp's seeds have 32 bits, and the last one means "random"."""
_NOT_IMPLEMENTED: Final[dict[str, tuple[object, ...]]] = {
    **dict.fromkeys(("logprobs", "echo"), (False,)),
    **dict.fromkeys(("audio", "web_search_options", "function_call", "grammar", "json_schema", "guided_json"), ()),
    "top_logprobs": (0,),
    "suffix": ("",),
    "best_of": (1,),
    "functions": ([],),
    "modalities": (["text"],),
}
"""Each with the values that change nothing."""

Tokens = Annotated[int, Meta(ge=1, lt=2**31)]
TokenId = Annotated[int, Meta(ge=0, lt=2**31)]
Share = Annotated[float, Meta(ge=0, le=1)]
Penalty = Annotated[float, Meta(ge=-2, le=2)]
Stop = Annotated[str, Meta(max_length=1000)]
_reads_tools: Final = re.compile(r"""{[{%][^}]*(?<!['".\w])tools\b""").search
"""Only the variable counts: Phi-4's template reads message['tools'], which no client sends."""


class Sampling(Struct, omit_defaults=True):
    temperature: Annotated[float, Meta(ge=0, le=2)] | None = None
    top_p: Share | None = None
    top_k: Annotated[int, Meta(ge=-1, lt=2**31)] | None = None
    min_p: Share | None = None
    frequency_penalty: Penalty | None = None
    presence_penalty: Penalty | None = None
    repeat_penalty: Annotated[float, Meta(gt=0, le=10)] | None = None
    logit_bias: dict[Annotated[str, Meta(pattern=r"^[0-9]{1,9}\Z")], Annotated[float, Meta(ge=-100, le=100)]] = {}
    ignore_eos: bool = False


class _StreamOptions(Struct):
    include_usage: bool | None = None


class Common(Struct):
    """The fields of both endpoints that are not passed on as they are."""

    model: str = ""
    stream: bool = False
    stream_options: _StreamOptions = msgspec.field(default_factory=_StreamOptions)
    n: Annotated[int, Meta(ge=1, le=CHOICES_MAX)] = 1
    max_tokens: Tokens | None = None
    max_completion_tokens: Tokens | None = None
    seed: int | None = None
    stop: Stop | Annotated[list[Stop], Meta(max_length=16)] = []
    repetition_penalty: Annotated[float, Meta(gt=0, le=10)] | None = None  # vLLM's name


class _Part(Struct):
    type: str
    text: str | None = None


class _Called(Struct):
    name: str
    arguments: str


class _ToolCall(Struct):
    function: _Called
    id: str = ""
    type: Literal["function"] = "function"


class _Message(Struct, omit_defaults=True):
    role: Literal["system", "developer", "user", "assistant", "tool"]
    content: str | list[_Part] | None = None
    name: str | None = None
    reasoning_content: str | None = None
    tool_calls: list[_ToolCall] | None = None
    tool_call_id: str | None = None


class _Function(Struct):
    name: str
    description: str | None = None
    parameters: dict[str, Any] | None = None


class _Tool(Struct):
    type: Literal["function"]
    function: _Function


class _Schema(Struct):
    schema: dict[str, Any]


class _Format(Struct):
    type: Literal["text", "json_object", "json_schema"]
    json_schema: _Schema | None = None
    schema: dict[str, Any] | None = None  # where llama.cpp's clients put it
    value: dict[str, Any] | None = None  # and Hugging Face's


class _Chat(Struct):
    messages: Annotated[list[_Message], Meta(min_length=1)]
    tools: list[_Tool] = []
    tool_choice: Literal["none", "auto", "required"] | _Tool = "auto"
    parallel_tool_calls: bool | None = None
    response_format: _Format | None = None
    reasoning_effort: str | None = None
    chat_template_kwargs: dict[str, str | bool | int | float] = {}


class _Completion(Struct):
    prompt: str | list[str | TokenId | list[TokenId]]


def chat(call: Call, header: Header) -> tuple[Common, list[dict[str, Any]]]:
    """The request, and a body for each of its choices. Raises ApiError."""
    asked = call.read(_Chat)
    body = {"messages": list(map(_message, asked.messages)), **_tools(asked, header), **_format(asked.response_format)}
    if "tools" in body and "response_format" in body:
        raise ApiError("a request may have tools or a response_format, but not both", param="response_format")
    variables = dict(asked.chat_template_kwargs)
    if asked.reasoning_effort is not None:
        if "reasoning_effort" not in header.template:
            raise ApiError("the model's chat template has no reasoning_effort: omit it", param="reasoning_effort")
        variables["reasoning_effort"] = asked.reasoning_effort
    return _choices(call, [body | {"chat_template_kwargs": variables}], None)


def completion(call: Call) -> tuple[Common, list[dict[str, Any]]]:
    """As `chat`."""
    prompt = call.read(_Completion).prompt
    prompts = [prompt] if isinstance(prompt, str) or all(isinstance(one, int) for one in prompt) else prompt
    if not all(one and not isinstance(one, int) for one in prompts):
        raise ApiError("a prompt must be a text or a list of token ids, and not empty", param="prompt")
    if _format(call.read(_Formatted).response_format):
        raise ApiError("only /v1/chat/completions takes a response_format", param="response_format")
    return _choices(call, [{"prompt": one} for one in prompts], COMPLETION_TOKENS)


class _Formatted(Struct):
    response_format: _Format | None = None


def _choices(call: Call, prompts: list[dict[str, Any]], tokens: int | None) -> tuple[Common, list[dict[str, Any]]]:
    _refuse_not_implemented(call.body)
    common, shared = call.read(Common), msgspec.to_builtins(call.read(Sampling))
    if len(prompts) * common.n > (1 if common.stream else CHOICES_MAX):
        raise ApiError(f"a stream has one choice, and a response up to {CHOICES_MAX}: send several requests", param="n")
    shared["stop"] = [one for one in ([common.stop] if isinstance(common.stop, str) else common.stop) if one]
    if tokens := common.max_completion_tokens or common.max_tokens or tokens:
        shared["max_tokens"] = tokens
    if common.repetition_penalty is not None:
        shared["repeat_penalty"] = common.repetition_penalty
    seeds = [{} if common.seed is None else {"seed": (common.seed + at) % SEEDS} for at in range(common.n)]
    return common, [prompt | shared | seed for prompt in prompts for seed in seeds]


def _refuse_not_implemented(body: Mapping[str, Any]) -> None:
    for name, harmless in _NOT_IMPLEMENTED.items():
        # By type too: `logprobs: 0` asks for those of the chosen tokens.
        if name in body and not any(type(body[name]) is type(one) and body[name] == one for one in harmless):
            raise ApiError(
                f"{name} is not supported for GGUF models: omit it", param=name, code="unsupported_parameter"
            )


def _message(message: _Message) -> _Message:
    content = message.content
    if isinstance(content, list):
        if other := [part.type for part in content if part.type != "text" or part.text is None]:
            raise ApiError(f"the model takes only parts with a text, not of type {other[0][:40]}", param="messages")
        content = "\n".join(part.text or "" for part in content)
    if content is None and not message.tool_calls:
        raise ApiError(f"a message of the role {message.role} has no content", param="messages")
    role = "system" if message.role == "developer" else message.role
    return msgspec.structs.replace(message, role=role, content=content or "", tool_calls=message.tool_calls or None)


def _tools(asked: _Chat, header: Header) -> dict[str, Any]:
    tools, choice = asked.tools, asked.tool_choice
    if isinstance(choice, _Tool):  # llama.cpp cannot be told which one to call
        tools, choice = [one for one in tools if one.function.name == choice.function.name], "required"
    if choice == "required" and not tools:
        raise ApiError("tool_choice asks for a tool that is not in tools", param="tool_choice")
    tools = [] if choice == "none" else tools
    has_used = any(one.tool_calls or one.role == "tool" for one in asked.messages)
    if (tools or has_used) and not _reads_tools(header.tool_template):
        raise ApiError(
            "the model's chat template has no tools: deploy a model that was trained for them", param="tools"
        )
    if not tools:
        return {}
    functions = [
        _Function(one.name, one.description or "", one.parameters or {"type": "object", "properties": {}})
        for one in (tool.function for tool in tools)
    ]
    parallel = {} if asked.parallel_tool_calls is None else {"parallel_tool_calls": asked.parallel_tool_calls}
    return {"tools": [_Tool("function", one) for one in functions], "tool_choice": choice, **parallel}


def _format(asked: _Format | None) -> dict[str, Any]:
    if asked is None or asked.type == "text":
        return {}
    schema = asked.json_schema.schema if asked.json_schema is not None else asked.schema or asked.value
    if schema is None and asked.type == "json_schema":
        raise ApiError("response_format has no json_schema", param="response_format")
    return {"response_format": {"type": "json_schema", "json_schema": {"schema": schema or {"type": "object"}}}}
