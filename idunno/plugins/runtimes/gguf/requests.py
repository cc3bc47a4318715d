# Turns a request of the OpenAI API into one for llama.cpp.
#
# Rule 1: only the fields of the structs below reach llama.cpp. It has others that read or write
#         files, fetch URLs, or cut the prompt.
# Rule 2: a known field that would change the response, and is not implemented, is refused
#         (models/request_fields.py).
from __future__ import annotations

import dataclasses
import re
from typing import Annotated, Any, Final, Literal, NamedTuple

import msgspec
from msgspec import Meta, Struct

from idunno.plugins.runtimes.gguf import schemas
from idunno.plugins.runtimes.gguf.header import Header
from idunno.plugins.runtimes.interface import join_notes, listed
from idunno.plugins.runtimes.interface.chat import IMAGES, SINGLE_CALLS, ChatRequest
from idunno.plugins.runtimes.interface.endpoints import PREFILL, ApiError, Call, request_fields

CHOICES_MAX: Final = 128
COMPLETION_TOKENS: Final = 16
"""OpenAI's default for /v1/completions."""
SEEDS: Final = 2**32 - 1
"""llama.cpp's seeds have 32 bits, and the last one means "random"."""
PENALTY_TOKENS_MAX: Final = 2**18
"""llama.cpp allocates this window for each request. `repeat_last_n: -1` means all of it."""
RANDOM_SEED: Final = -1
"""As in llama.cpp and vLLM."""
_UNSET: Final = {
    "seed": (RANDOM_SEED,),
    **dict.fromkeys(("max_new_tokens", "typical_p"), (-1, 0)),
    **dict.fromkeys(("n_predict", "num_predict"), (-2, -1, 0)),  # -2: until the context is full
}
"""Values with which other servers leave a field at its default."""

Tokens = Annotated[int, Meta(ge=1, lt=2**31)]
TokenId = Annotated[int, Meta(ge=0, lt=2**31)]
Share = Annotated[float, Meta(ge=0, le=1)]
Penalty = Annotated[float, Meta(ge=-2, le=2)]
Stop = Annotated[str, Meta(max_length=1000)]
_reads_tools: Final = re.compile(r"""{[{%][^}]*(?<!['".\w])tools\b""").search
"""Only the variable counts: Phi-4's template reads message['tools'], which no client sends."""
_reads_first_call: Final = re.compile(r"""tool_calls(['"]\])?\[0\]""").search
_reads_each_call: Final = re.compile(r"\bfor\s+\w+\s+in\s[^%]*tool_calls").search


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
    # llama.cpp's further samplers
    typical_p: Share | None = None
    top_n_sigma: float | None = None
    xtc_probability: Share | None = None
    xtc_threshold: Share | None = None
    dynatemp_range: float | None = None
    dynatemp_exponent: float | None = None
    mirostat: Literal[0, 1, 2] | None = None
    mirostat_tau: float | None = None
    mirostat_eta: float | None = None
    repeat_last_n: Annotated[int, Meta(ge=-1, le=PENALTY_TOKENS_MAX)] | None = None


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
    # the names of other servers
    repetition_penalty: Annotated[float, Meta(gt=0, le=10)] | None = None
    do_sample: bool = True
    n_predict: Tokens | None = None
    num_predict: Tokens | None = None
    max_new_tokens: Tokens | None = None

    @property
    def stops(self) -> list[str]:
        return [one for one in ([self.stop] if isinstance(self.stop, str) else self.stop) if one]


class Generation(NamedTuple):
    asked: Common
    bodies: list[dict[str, Any]]
    """What llama.cpp gets for each choice."""
    note: str = ""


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
    enable_thinking: bool | None = None  # Qwen's field for that variable
    think: bool | None = None  # and Ollama's


class _Completion(Struct):
    prompt: str | list[str | TokenId | list[TokenId]]


def chat(call: Call, header: Header) -> Generation:
    """Raises ApiError."""
    call = _checked(call)
    asked = call.read(_Chat)
    request = ChatRequest({"messages": msgspec.to_builtins(asked.messages)})
    request.rewrite(IMAGES)
    if _reads_first_call(header.tool_template) and not _reads_each_call(header.tool_template):
        request.rewrite(SINGLE_CALLS)  # gpt-oss's template would omit the others, without an error
    body, notes = {"messages": list(map(_message, request.body["messages"])), **_tools(asked, header)}, [request.note]
    if (schema := _schema(asked.response_format)) is not None:
        schema, ignored = schemas.for_response(schema)
        body["response_format"] = {"type": "json_schema", "json_schema": {"schema": schema}}
        notes.append(_schema_note("response_format", ignored))
    ignored = [name for one in body.get("tools", ()) for name in schemas.ignored_in_tool(one.function.parameters)]
    notes.append(_schema_note("the parameters of tools", ignored))
    if "tools" in body and "response_format" in body:
        raise ApiError("a request may have tools or a response_format, but not both", param="response_format")
    if call.body.get(PREFILL):
        if "response_format" in body:
            raise ApiError("a request may have a prefill or a response_format, but not both", param="response_format")
        body |= {"continue_final_message": True, "add_generation_prompt": False}
    variables = dict(asked.chat_template_kwargs)
    if asked.reasoning_effort is not None:
        if "reasoning_effort" not in header.template:
            raise ApiError("the model's chat template has no reasoning_effort: omit it", param="reasoning_effort")
        variables["reasoning_effort"] = asked.reasoning_effort
    if asked.reasoning_effort == "none":  # which few templates have
        variables.setdefault("enable_thinking", False)
    if not all(request_fields.is_empty(call.body.get(name)) for name in ("thinking", "reasoning")):
        variables.setdefault("enable_thinking", False)  # only the values that turn it off get here
    if (thinks := asked.think if asked.enable_thinking is None else asked.enable_thinking) is not None:
        variables.setdefault("enable_thinking", thinks)
    return _choices(call, [body | {"chat_template_kwargs": variables}], None)._replace(note=join_notes(*notes))


def completion(call: Call) -> Generation:
    """Raises ApiError."""
    call = _checked(call)
    prompt = call.read(_Completion).prompt
    prompts = [prompt] if isinstance(prompt, str) or all(isinstance(one, int) for one in prompt) else prompt
    if not all(one and not isinstance(one, int) for one in prompts):
        raise ApiError("a prompt must be a text or a list of token ids, and not empty", param="prompt")
    if _schema(call.read(_Formatted).response_format) is not None:
        raise ApiError("only /v1/chat/completions takes a response_format", param="response_format")
    return _choices(call, [{"prompt": one} for one in prompts], COMPLETION_TOKENS)


class _Formatted(Struct):
    response_format: _Format | None = None


def _checked(call: Call) -> Call:
    """Without the fields that change nothing. Raises ApiError."""
    advice = "use response_format with a json_schema, which may have an enum or a pattern"
    request_fields.refuse(call.body, request_fields.CONSTRAINTS, "GGUF models", advice)
    request_fields.refuse(call.body, request_fields.GENERATION, "GGUF models")
    given = {
        name: value for name, value in call.body.items() if name in ("messages", "prompt") or value not in ("", [], {})
    }
    return dataclasses.replace(call, body={name: one for name, one in given.items() if one not in _UNSET.get(name, ())})


def _choices(call: Call, prompts: list[dict[str, Any]], tokens: int | None) -> Generation:
    common, shared = call.read(Common), msgspec.to_builtins(call.read(Sampling))
    if len(prompts) * common.n > (1 if common.stream else CHOICES_MAX):
        raise ApiError(f"a stream has one choice, and a response up to {CHOICES_MAX}: send several requests", param="n")
    if not common.do_sample:
        shared["temperature"] = 0
    if shared.get("repeat_last_n") == -1:
        shared["repeat_last_n"] = PENALTY_TOKENS_MAX
    limits = (
        common.max_completion_tokens,
        common.max_tokens,
        common.n_predict,
        common.num_predict,
        common.max_new_tokens,
    )
    if tokens := next(filter(None, limits), tokens):
        shared["max_tokens"] = tokens
    if common.repetition_penalty is not None:
        shared["repeat_penalty"] = common.repetition_penalty
    seeds = [{} if common.seed is None else {"seed": (common.seed + at) % SEEDS} for at in range(common.n)]
    return Generation(common, [prompt | shared | seed for prompt in prompts for seed in seeds])


def _message(fields: dict[str, Any]) -> dict[str, Any]:
    message = msgspec.convert(fields, _Message)
    content = message.content
    if isinstance(content, list):
        if other := [part.type for part in content if part.type != "text" or part.text is None]:
            raise ApiError(f"the model takes only parts with a text, not of type {other[0][:40]}", param="messages")
        content = "\n".join(part.text or "" for part in content)
    if content is None and not message.tool_calls:
        raise ApiError(f"a message of the role {message.role} has no content", param="messages")
    role = "system" if message.role == "developer" else message.role
    return {name: value for name, value in fields.items() if value != []} | {"role": role, "content": content or ""}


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


def _schema(asked: _Format | None) -> dict[str, Any] | None:
    if asked is None or asked.type == "text":
        return None
    schema = asked.json_schema.schema if asked.json_schema is not None else asked.schema or asked.value
    if schema is None and asked.type == "json_schema":
        raise ApiError("response_format has no json_schema", param="response_format")
    return schema or {"type": "object"}


def _schema_note(where: str, ignored: list[str]) -> str:
    names = listed(sorted(set(ignored)), 30)
    return f"llama.cpp does not enforce {names} in {where}: check the response" if ignored else ""
