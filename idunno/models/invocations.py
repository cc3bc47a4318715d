# How the outcome of a request to MLflow's /invocations travels from the model's process to the
# gateway: a response as one output, and an error with its status and code in its cause.
from __future__ import annotations

import re
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.models import options

_PREFIX: Final = "MLflow responds {}: "  # a gateway of 0.8.0 reads the response from it


def encode_options(content_type: str) -> bytes:
    """The options of a body that MLflow's own code is to read."""
    return options.encode(options.Options(invocation=content_type))


def encode_response(body: str) -> bytes:
    """A list of the response; or a string, because MLflow writes NaN, which JSON lacks."""
    is_standard = "NaN" not in body and "Infinity" not in body and "\n" not in body
    return b"[%b]" % body.encode() if is_standard else msgspec.json.encode(body)


def decode_response(output: bytes) -> bytes:
    """Raises msgspec.DecodeError."""
    return output[1:-1] if output.startswith(b"[") else msgspec.json.decode(output, type=str).encode()


def encode_error(cls: type[IdunnoError], status: int, code: str, message: str, kind: str = "") -> IdunnoError:
    response = f"{status} {code}".strip()
    return cls(_PREFIX.format(response) + message).because(kind, response=response)


def decode_error(error: IdunnoError) -> tuple[int, str, str] | None:
    """Status, code and message. None: the error is not MLflow's."""
    if (found := re.fullmatch(r"(\d{3}) ?([A-Z_]*)", error.cause.response)) is None:
        return None
    return int(found[1]), found[2], str(error).replace(_PREFIX.format(found[0]), "", 1)
