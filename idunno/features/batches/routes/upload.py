# Reads the form of POST /v1/files while it arrives, as the source of a put.
#
# Rule 1: the source ends only after the whole form has proved valid. So a refused or broken upload
#         commits nothing.
from __future__ import annotations

from collections import deque
from typing import Final

from idunno.base.errors import TooLarge
from idunno.features.batches.core.check import Check
from idunno.gateway.http import forms
from idunno.gateway.http.request import Request
from idunno.gateway.http.uploads import Upload
from idunno.models.openai import ApiError

FILE_BYTES_MAX: Final = 200 * 1024 * 1024
FIELDS_BYTES_MAX: Final = 64 * 1024
"""All of the form that is not the file."""
PIECE_BYTES: Final = 64 * 1024
"""Checked in one turn of the loop: about a millisecond."""
KEPT_S_MIN: Final = 3_600
KEPT_S_MAX: Final = 30 * 86_400
FILENAME_CHARACTERS_MAX: Final = 200


def kept_s(seconds: object, anchor: object, param: str) -> int:
    """The lifetime that an `expires_after` gives. Raises ApiError."""
    if seconds is None and anchor is None:
        return KEPT_S_MAX
    digits = str(seconds)
    number = int(digits) if digits.isascii() and digits.isdigit() and len(digits) < 10 else 0
    if anchor not in (None, "created_at") or not KEPT_S_MIN <= number <= KEPT_S_MAX:
        raise ApiError(f"{param} has the anchor created_at, and {KEPT_S_MIN} to {KEPT_S_MAX} seconds", param=param)
    return number


class Form:
    """Raises IdunnoError. The attributes are final once `read` has returned b""."""

    def __init__(self, request: Request) -> None:
        kind = request.headers.get(b"content-type", b"")
        if not kind.lower().startswith(b"multipart/form-data"):
            raise ApiError("send a form, as in: curl -F purpose=batch -F file=@requests.jsonl")
        if int(request.headers.get(b"content-length", 0)) > FILE_BYTES_MAX + FIELDS_BYTES_MAX:
            raise _too_large()
        self.check, self.filename, self.kept_s = Check(), "", KEPT_S_MAX
        self._body, self._parts = request.upload or Upload.of(request.body), forms.Parts(kind)
        self._fields: dict[str, bytes] = {}
        self._field, self._pieces, self._is_over = "", deque[bytes](), False
        self._body_bytes = self._file_bytes = 0

    async def read(self, length: int) -> bytes:
        while not self._pieces and not self._is_over:
            self._take(await self._body.read(PIECE_BYTES))
        piece = self._pieces.popleft() if self._pieces else b""
        if len(piece) > length:
            self._pieces.appendleft(piece[length:])
        return piece[:length]

    def _take(self, data: bytes) -> None:
        if not data:
            return self._finish()
        for part in self._parts.feed(data):
            if isinstance(part, forms.Field):
                self._begin(part)
            elif self._field == "file":
                self._file_bytes += len(part)
                self._pieces.append(part)
                self.check.feed(part)
            else:
                self._fields[self._field] += part
        self._body_bytes += len(data)
        if self._file_bytes > FILE_BYTES_MAX or self._body_bytes - self._file_bytes > FIELDS_BYTES_MAX:
            raise _too_large()
        return None

    def _begin(self, field: forms.Field) -> None:
        if field.name == "file":
            if "file" in self._fields:
                raise ApiError("the form must have one `file`, not several", param="file")
            if "purpose" in self._fields:  # most clients send it first
                self._check_purpose()
            self.filename = field.file_name[:FILENAME_CHARACTERS_MAX]
        self._field, self._fields[field.name] = field.name, b""

    def _check_purpose(self) -> None:
        if self._fields.get("purpose") != b"batch":
            raise ApiError("the purpose must be `batch`: files have no other use here", param="purpose")

    def _finish(self) -> None:
        self._parts.close()
        if "file" not in self._fields:
            raise ApiError("the form must have one `file`", param="file")
        self._check_purpose()
        texts = {name: value.decode(errors="replace") for name, value in self._fields.items()}
        if "expires_after" in texts:
            raise ApiError("send expires_after[anchor] and expires_after[seconds] as two fields", param="expires_after")
        self.kept_s = kept_s(texts.get("expires_after[seconds]"), texts.get("expires_after[anchor]"), "expires_after")
        self.check.feed(b"")
        self._is_over = True


def _too_large() -> TooLarge:
    return TooLarge(
        f"a file has at most {FILE_BYTES_MAX >> 20} MiB, and the rest of its form {FIELDS_BYTES_MAX >> 10} KiB: split "
        "it into several batches"
    )
