"""What the gateway does only for nodes of earlier releases, and for signatures that they stored.

A process of release 0.3.0 opens a generator as this release does. But it reads no
Poll, and sends no Progress.
"""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec

from idunno.base.compat import TIMED_OUT, with_bad_row
from idunno.base.errors import DeadlineExceeded, IdunnoError, ModelFailed, from_code
from idunno.gateway.inference.core.request import EnvironmentFailed, InferenceRequest, RequestTimedOut, StreamStep
from idunno.ipc.calls import Ending, Progress, decode_poll
from idunno.ipc.inference import BatchResponse, StreamRequest
from idunno.models.openai import PREFILL, ApiError
from idunno.models.signature import Signature

_EXCEPTION: Final = re.compile(r"\b(?:\w*(?:Error|Exception|Timeout)|gaierror|out of memory)\b")
_OF_ENVIRONMENT: Final = re.compile(
    r"(?:OS|Import|ModuleNotFound|Name|FileNotFound|Permission|BrokenPipe|SSL|URL|Operational|Interface)Error"
    r"|\w*(?:Connect|Timeout|OutOfMemory)\w*|gaierror|out of memory"
    r"|RuntimeError(?!.*(?i:shape|size|dim|expected|type|tensor))"  # PyTorch rejects inputs so
    r"|AttributeError: (?:module |'(?!NoneType|DataFrame|Series|Timestamp)[A-Z])"  # a library has changed
)
"""Exceptions that a row rarely causes."""


def received_error(code: str, text: str) -> IdunnoError:
    """The error of a model's process or another gateway, with the class and the fields that
    releases tell each other only in its text."""
    if code == DeadlineExceeded.code and text.startswith("the request timed out"):
        return RequestTimedOut(text)
    name = _EXCEPTION.search(text, endpos=200) if code == ModelFailed.code else None
    is_of_environment = name is not None and _OF_ENVIRONMENT.match(text, name.start(), 400)
    return with_bad_row(EnvironmentFailed(text) if is_of_environment else from_code(code, text))


def was_killed_at_timeout(crash_reason: str) -> bool:
    return crash_reason.startswith(TIMED_OUT)


def for_any_release(request: StreamRequest, data: bytes) -> StreamRequest:
    """A poll also says outside its data which chunk it wants, or that it closes the stream."""
    if request.step != "next" or type(request) is not StreamRequest:
        return request
    wanted = decode_poll(data).wanted
    return msgspec.structs.replace(request, step="next" if wanted else "close", sequence=wanted.get(request.stream, 0))


def as_progress(step: InferenceRequest, response: BatchResponse, chunk: bytes) -> tuple[BatchResponse, bytes]:
    """The response has one chunk, or none at the end."""
    call = step.content.message.stream if isinstance(step.content, StreamStep) else 0
    progress = Progress(call, [msgspec.Raw(chunk.rstrip())]) if chunk else Progress(call, ending=Ending())
    return msgspec.structs.replace(response, rows=[1]), msgspec.json.encode([progress]) + b"\n"


def may_lack_parameters(signature: Signature) -> bool:
    """Whether the model may have parameters that its signature does not list."""
    return not signature.has_all_parameters and signature.kind in ("python", "mlflow", "mlserver")


def is_mlflow_by_kind(signature: Signature) -> bool:
    """For a signature that was stored before signatures had `mlflow_version`."""
    return signature.kind == "mlflow" or (signature.kind == "mlserver" and signature.inputs[0].meaning != "request")


def guard_prefill(chat: dict[str, Any]) -> dict[str, Any]:
    """A GGUF worker of 0.3.0 would ignore PREFILL. Only such a worker refuses this value."""
    return chat | {"function_call": "auto"} if PREFILL in chat else chat


def explain_prefill(error: IdunnoError) -> IdunnoError:
    if isinstance(error, ApiError) and error.param == "function_call":
        return ApiError("assistant prefill needs this release on the model's workers: see `idunno upgrade`")
    return error
