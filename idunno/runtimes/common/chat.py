# Makes a Predictor of the handlers for chat and completions, so that such a model also serves
# `predict`, jobs, streams and applications (docs/reference/chat-models.md).
#
# Rule 1: each row is a request of its own to these handlers.
# Rule 2: an output has its finish reason, so a text that was cut off never looks complete.
from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from typing import Any, Final

import msgspec

from idunno.models import parameters, request_fields
from idunno.models.columns import listed
from idunno.models.kinds.interface import Predictor
from idunno.models.openai import CHAT, COMPLETIONS, ApiError, Call, Handler, Reply, Steps
from idunno.models.signature import JSON, TEXT, Column, Parameter, TensorSpec

INPUT: Final = TensorSpec("prompt", JSON, (None,), 0, "values")
COLUMNS: Final = (Column("prompt", TEXT), Column("messages", JSON))
"""The model gets these even if a job keeps them."""
PARAMETERS: Final = (
    Parameter("system", "str", nullable=True),
    Parameter("max_tokens", "int", nullable=True),
    Parameter("temperature", "float", nullable=True),
    Parameter("top_p", "float", nullable=True),
    Parameter("seed", "int", nullable=True),
    Parameter("stop", "list[str]", nullable=True),
    Parameter("response_format", "dict", nullable=True),
)
COMPLETION_TOKENS: Final = 256
"""The default for a model without chat, which seldom ends by itself."""
_NAMES: Final = frozenset(one.name for one in PARAMETERS)
_NOT_IN_ROWS: Final = request_fields.CONSTRAINTS | request_fields.GENERATION | request_fields.SAMPLING
_FORMS: Final = 'send a text, {"prompt": TEXT} or {"messages": [...]}'


def chat_predictor(handlers: Mapping[str, Handler], *, concurrency: int, execution: str = "") -> Predictor:
    """`handlers` has one for CHAT or COMPLETIONS. `concurrency`: how many requests the model works
    on at once."""
    stream: Any = partial(_generate, handlers, is_stream=True)
    return Predictor(
        partial(_generate, handlers, is_stream=False),
        "values",
        [INPUT],
        independent="each row is sent separately, so none affects another",
        parameters=PARAMETERS,
        schema=COLUMNS,
        execution=execution,
        task="text-generation",
        handlers=handlers,
        stream=stream,
        stepwise=True,
        concurrency=concurrency,
        note=partial(request_fields.ignored_note, fields=_NOT_IN_ROWS, parameters=[one.name for one in PARAMETERS]),
    )


def _generate(handlers: Mapping[str, Handler], call: Call, *, is_stream: bool) -> Steps:
    endpoint = CHAT if CHAT in handlers else COMPLETIONS
    body = _request(call.row, call.body, is_chat=endpoint == CHAT)
    body |= {"stream": True, "stream_options": {"include_usage": True}} if is_stream else {}
    with closing(handlers[endpoint](dataclasses.replace(call, body=body))) as steps:
        while True:
            try:
                step = next(steps)
            except StopIteration as stop:
                reply: Reply = stop.value
                return reply if is_stream else dataclasses.replace(reply, body=_output(reply))
            yield ("".join(map(_text, step.get("choices", ()))) or None) if isinstance(step, dict) else step


def _request(row: Any, params: Mapping[str, Any], *, is_chat: bool) -> dict[str, Any]:
    """A row's own parameters replace the caller's. Raises InvalidArgument."""
    if isinstance(row, dict):
        own = {name: value for name, value in row.items() if name in _NAMES and value not in (None, "")}
        params, row = {**params, **parameters.bind(PARAMETERS, own)}, _prompt_in(row)
    if isinstance(row, list) and len(row) == 1 and isinstance(row[0], str):  # a table without a header
        row = row[0]
    if not (row and (isinstance(row, str) or (isinstance(row, list) and all(isinstance(one, dict) for one in row)))):
        raise ApiError(f"has no prompt: {_FORMS}")
    body = {"model": "", **{name: value for name, value in params.items() if value is not None}}
    system = [{"role": "system", "content": body.pop("system")}] if "system" in body else []
    if is_chat:
        return body | {"messages": system + ([{"role": "user", "content": row}] if isinstance(row, str) else row)}
    if system or not isinstance(row, str):
        raise ApiError("the model has no chat template, so it takes neither messages nor `system`: send a text")
    return {"max_tokens": COMPLETION_TOKENS, **body, "prompt": row}


def _prompt_in(row: Mapping[Any, Any]) -> Any:
    if "role" in row and "content" in row:
        raise ApiError(f"is a single message, since each item of a list is a row: {_FORMS}")
    if "tools" in row:
        raise ApiError("has tools, which only /v1/chat/completions takes")
    names = [name for name in row if name not in _NAMES]
    found = [name for name in names if str(name).lower() in (one.name for one in COLUMNS)] or names
    if len(found) != 1:
        fields = listed(list(map(str, row))) or "none"
        raise ApiError(f"has the fields {fields}: name one of them prompt or messages, or choose it with --column")
    value = row[found[0]]
    if str(found[0]).lower() == "messages" and isinstance(value, str) and value.lstrip().startswith("["):
        try:  # a cell of a CSV file
            return msgspec.json.decode(value)
        except (msgspec.DecodeError, RecursionError) as error:
            raise ApiError(f"has messages that are not valid JSON: {error}") from error
    return value


def _text(choice: Mapping[str, Any]) -> str:
    return choice.get("text") or (choice.get("delta") or choice.get("message") or {}).get("content") or ""


def _output(reply: Reply) -> dict[str, Any]:
    if not isinstance(reply.body, dict) or not reply.body.get("choices"):
        raise ApiError("the model's response has no choices", 500)
    choice = reply.body["choices"][0]
    tokens = {"prompt_tokens": reply.prompt_tokens, "completion_tokens": reply.completion_tokens}
    note = {"note": reply.note} if reply.note else {}  # a job has no other place for that of one row
    return {"text": _text(choice), "finish_reason": choice.get("finish_reason"), **tokens, **note}
