"""What the gateway does for errors that come as text, and for stored signatures."""

from __future__ import annotations

import re
from typing import Final

from idunno.base.compat import TIMED_OUT, with_bad_row
from idunno.base.errors import DeadlineExceeded, IdunnoError, ModelFailed, from_code
from idunno.gateway.inference.core.request import EnvironmentFailed, RequestTimedOut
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


def may_lack_parameters(signature: Signature) -> bool:
    """Whether the model may have parameters that its signature does not list."""
    return not signature.has_all_parameters and signature.kind in ("python", "mlflow", "mlserver")
