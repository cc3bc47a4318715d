# The lines of a batch: its requests, and their results as tasks store them.
#
# Rule 1: a stored result is a line of a job's results (models/results.py), whose `query` is the
#         custom_id. So `idunno results` reads a batch as any other job.
# Rule 2: a line without JSON is no request, and has no row number.
from __future__ import annotations

from typing import Annotated, Final

import msgspec

from idunno.base.errors import TooLarge
from idunno.models.openai import ApiError, error_body

NO_JSON: Final = msgspec.Raw()
BOM: Final = b"\xef\xbb\xbf"
LINE_BYTES_MAX: Final = 16 * 1024 * 1024
"""A line is parsed in one step, which takes about 20 ms at this size."""
NOT_JSON: Final = msgspec.MsgspecError, UnicodeDecodeError, RecursionError


class Named(msgspec.Struct, gc=False):
    custom_id: str


class Result(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """It has `output`, or the error's fields."""

    query: str
    output: msgspec.Raw = NO_JSON
    error: str | None = None
    status: Annotated[int, msgspec.Meta(ge=400, le=599)] = 500
    code: str | None = None
    param: str | None = None
    note: str = ""


def is_blank(line: bytes) -> bool:
    return not line.removeprefix(BOM).strip()


class Splitter:
    """Cuts pieces of a file into lines of at most `bytes_max`."""

    def __init__(self, bytes_max: int = LINE_BYTES_MAX) -> None:
        self._bytes_max, self._begun, self._size = bytes_max, list[bytes](), 0

    def feed(self, piece: bytes) -> list[bytes]:
        """The lines that end in `piece`, which is no longer than a line may be. b"" is the end of
        the file. Raises TooLarge."""
        first, *others = (piece or b"\n").split(b"\n")
        self._begun.append(first)
        self._size += len(first)
        if self._size > self._bytes_max:
            raise TooLarge(f"a line has more than {self._bytes_max >> 20} MiB: split its request")
        if not others:
            return []
        lines = [b"".join(self._begun), *others[:-1]] if piece or self._size else []
        self._begun, self._size = others[-1:], len(others[-1])
        return lines


def response_line(request: str, result: Result) -> bytes:
    """The line of the output file or the error file. `request`: an id that needs no escapes."""
    status, body = 200, result.output or None
    if result.error is not None:
        error = ApiError(result.error, result.status, code=result.code, param=result.param)
        status, body = result.status, msgspec.Raw(msgspec.json.encode(error_body(error)))
    response = {"status_code": status, "request_id": request, "body": body}
    return _line(request, result.query, response | ({"note": result.note} if result.note else {}), None)


def unanswered_line(request: str, custom_id: str, code: str, message: str) -> bytes:
    return _line(request, custom_id, None, {"code": code, "message": message})


def _line(request: str, custom_id: str, response: object, error: object) -> bytes:
    line = msgspec.json.encode({"id": request, "custom_id": custom_id, "response": response, "error": error})
    if not line.isascii():
        for character in "\x85\u2028\u2029":  # str.splitlines, with which users read the file, breaks there
            line = line.replace(character.encode(), b"\\u%04x" % ord(character))
    return line.replace(b"\r", b" ") + b"\n"
