# The interface by which a model answers requests of the OpenAI API
# (docs/internals/decisions/0030-model-apis.md).
#
# Rule 1: a handler is a generator, and each step of it is short. Between two steps, the process
#         serves other requests. Closing the generator cancels the request.
# Rule 2: live requests and the lines of a batch go to the same handlers.
from __future__ import annotations

import enum
import re
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Annotated, Any, Final, TypeAlias, TypeVar

import msgspec

from idunno.base.errors import (
    DeadlineExceeded,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    ModelFailed,
    NotFound,
    NotReady,
    TooLarge,
)

EMBEDDINGS: Final = "embeddings"
RERANK: Final = "rerank"
CHAT: Final = "chat/completions"
COMPLETIONS: Final = "completions"
TRANSCRIPTIONS: Final = "audio/transcriptions"
ENDPOINTS: Final = (EMBEDDINGS, RERANK, CHAT, COMPLETIONS, TRANSCRIPTIONS)
"""Their paths below /v1/."""
GENERATING: Final = (CHAT, COMPLETIONS)
"""Such a request may take minutes, and several run faster together than one after another."""
RESPONSES: Final = "responses"
MESSAGES: Final = "messages"
COUNT_TOKENS: Final = "messages/count_tokens"
TRANSLATED: Final = (RESPONSES, MESSAGES, COUNT_TOKENS)
"""The gateway turns these into CHAT."""
PREFILL: Final = "idunno_prefill"
"""A field that it adds for a GGUF model: continue the last message."""
COUNT_ONLY: Final = "idunno_count_only"
"""Another one: only the prompt's usage is needed."""
PREDICT: Final = "predict"
"""In place of an endpoint: an ordinary request to a stepwise model, which runs like theirs."""
STREAM: Final = "stream"
"""In place of an endpoint: the output of one row, in chunks."""
INVOCATIONS: Final = "invocations"
"""In place of an endpoint: MLflow's, whose body is the call's file."""
TOO_LONG: Final = re.compile(
    r"maximum (context|model|prompt|input) length|(prompt|input)( \(\d+ tokens\))? is too long|tokens\) exceeds"
    r"|(exceed|(longer|greater|larger) than).{0,40}context (length|size|window|limit)|`inputs` (must have|tokens \+)",
    re.IGNORECASE,
)
"""How servers say that a request does not fit their context."""

_CODES: Final = {one.http_status: one.code for one in (NotFound, TooLarge, Exhausted, NotReady, DeadlineExceeded)}
T = TypeVar("T")


class Wait(enum.Enum):
    WAIT = enum.auto()


WAIT: Final = Wait.WAIT
"""A handler yields this if another thread does its work. It is resumed after `Call.wake`, and
may be resumed earlier."""


@dataclass(frozen=True, slots=True)
class Call:
    """One request, as its handler gets it."""

    body: dict[str, Any]
    """Without the fields that are null. The fields of a form are strings, or lists of them."""
    file: bytes = b""
    wake: Callable[[], None] = lambda: None
    """Any thread may call it."""
    is_live: bool = True
    """False: it is part of a job, and should leave room for live requests."""
    row: Any = None
    """The row that a stepwise model is to predict. One that is a file is also in `file`."""
    endpoint: str = ""
    """One of ENDPOINTS, or PREDICT, STREAM or INVOCATIONS."""

    def read(self, fields: type[T]) -> T:
        """The body as a struct. Raises ApiError."""
        try:
            return msgspec.convert(self.body, fields, strict=not self.file)
        except msgspec.ValidationError as error:
            param = str(error).rpartition("`$.")[2].rstrip("`") if "`$." in str(error) else None
            raise ApiError(f"the request is not valid: {error}", param=param) from error


@dataclass(frozen=True, slots=True)
class Reply:
    """What a handler returns."""

    body: dict[str, Any] | str | None = None
    """JSON or plain text. None: the events were the response."""
    note: str = ""
    """A warning for the client, such as that its input was truncated."""
    prompt_tokens: int = 0
    completion_tokens: int = 0


class SlotReport(msgspec.Struct, frozen=True):
    """The slots of a model that caches prompts."""

    idle: Annotated[list[list[bytes]], msgspec.Meta(max_length=256)] = []
    """For each idle slot, the hashes of its prompt (ipc/prompts.py)."""
    busy: Annotated[int, msgspec.Meta(ge=0)] = 0
    """The requests that run or wait."""


Steps: TypeAlias = Generator[dict[str, Any] | str | msgspec.Raw | Wait | None, None, Reply]
"""It yields an event of a streamed response, WAIT, or None after a part of its computation."""
Handler: TypeAlias = Callable[[Call], Steps]


def finish(steps: Generator[object, None, T], between: Callable[[], None] | None = None) -> T:
    """Take all steps of a computation at once. `between` may raise to end it."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            result: T = stop.value
            return result
        if between is not None:
            between()


class ApiError(InvalidArgument):
    """An error with the status and the fields of the OpenAI API."""

    def __init__(self, message: str, status: int = 400, *, code: str | None = None, param: str | None = None) -> None:
        super().__init__(message)
        self.api_code, self.param = code, param
        self.http_status = status  # type: ignore[misc]
        self.code = _CODES.get(status, ModelFailed.code if status >= 500 else self.code)  # type: ignore[misc]


def refuse_token_ids(given: object) -> None:
    """Takes the input of embeddings. LangChain sends the ids of OpenAI's tokenizer by default, and
    any other vocabulary would give wrong vectors without an error. Raises ApiError."""
    if isinstance(given, list) and given and all(type(one) in (int, list) for one in given):
        raise ApiError(
            "input has token ids, which mean other words to this model: send texts. In LangChain, use "
            "OpenAIEmbeddings(check_embedding_ctx_length=False)",
            param="input",
        )


def model_not_found(error: NotFound) -> ApiError:
    return ApiError(str(error), 404, code="model_not_found", param="model")


def status_of(error: IdunnoError) -> int:
    """OpenAI's clients take 422 for their own mistake."""
    return 500 if isinstance(error, ModelFailed) else error.http_status


def error_body(error: IdunnoError) -> dict[str, Any]:
    status = status_of(error)
    kind = {401: "authentication_error", 403: "permission_error", 429: "rate_limit_error"}.get(status)
    code, param = "invalid_api_key" if status == 401 else error.code.replace("-", "_"), None
    if isinstance(error, ApiError):
        code, param = error.api_code or code, error.param
    kind = kind or ("server_error" if status >= 500 else "invalid_request_error")
    return {"error": {"message": str(error), "type": kind, "param": param, "code": code}}
