# How the outcome of a request to MLflow's /invocations travels from the model's process to the
# gateway: a response as one output, and an error as a message with its status and code.
from __future__ import annotations

import re
from typing import Final

import msgspec

from idunno.models import options

_ERROR: Final = re.compile(r"MLflow responds (\d{3}) ?([A-Z_]*): ")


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


def encode_error(status: int, code: str, message: str) -> str:
    return f"MLflow responds {f'{status} {code}'.strip()}: {message}"


def decode_error(text: str) -> tuple[int, str, str] | None:
    """Status, code and message. None: the error is not MLflow's."""
    found = _ERROR.search(text)
    return None if found is None else (int(found[1]), found[2], text[: found.start()] + text[found.end() :])
