# Reads what a server sends: JSON, server-sent events and errors.
#
# Rule 1: all of it goes through Reader, which replaces the key after escapes are decoded, and
#         before any text is shortened.
# Rule 2: errors name a server by its position in the deploy, never by its address.
from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from idunno.models.kinds.upstream import Address
from idunno.models.openai import ApiError
from idunno.runtimes.upstream.connections import Broken

EVENT_BYTES_MAX: Final = 1024 * 1024
BROKEN: Final = "upstream_failed"
KEY_REFUSED: Final = "upstream_refused"
"""These two are codes of errors."""
_lines: Final = re.compile(rb"\r\n|\n|\r").split


class Events:
    """A parser of server-sent events."""

    def __init__(self) -> None:
        self._rest, self._data, self._is_error = b"", bytearray(), False
        self._skipped = b"\xef\xbb\xbf"  # if the next part begins with it

    def feed(self, part: bytes) -> Iterator[tuple[bytes, bool]]:
        """The data of each complete event, and whether it is marked as an error. Raises Broken."""
        part, self._skipped = part.removeprefix(self._skipped), b"\n" if part.endswith(b"\r") else b""
        first, *others = _lines(part)
        *lines, self._rest = self._rest + first, *others
        for line in lines:
            name, _, value = line.partition(b":")
            if name in (b"data", b"error"):  # the second is of llama.cpp's older releases
                self._data += value.removeprefix(b" ") + b"\n"
            self._is_error |= name == b"error" or (name == b"event" and value.strip() == b"error")
            if not line:
                if self._data.strip() or self._is_error:
                    yield bytes(self._data.strip()), self._is_error
                self._data, self._is_error = bytearray(), False
        if len(self._rest) + len(self._data) > EVENT_BYTES_MAX:
            raise Broken(f"sent an event of more than {EVENT_BYTES_MAX >> 20} MiB")


def is_last_chunk(event: dict[str, Any]) -> bool:
    """Whether a stream is whole if its body ends here. `transformers serve` sends no [DONE]."""
    match event:
        case {"usage": dict(), "choices": []}:
            return True
        case {"usage": dict(), "choices": [{"finish_reason": str(reason)}]}:
            return bool(reason)
    return False


class Reader:
    def __init__(self, key: str, addresses: Sequence[Address]) -> None:
        self._key = key
        hosts = "|".join(re.escape(one.host) for one in addresses)
        self._hide = re.compile(rf"(https?://)?\[?(?<![\w.-])({hosts})(?![\w-])\]?(:\d+)?", re.IGNORECASE).sub

    def text(self, content: bytes) -> str:
        text: str = self._without_key(content.decode(errors="replace"))
        return text

    def json(self, content: bytes) -> dict[str, Any]:
        """Raises Broken."""
        with suppress(msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            found = msgspec.json.decode(content, type=dict[str, Any])
            return self._without_key(found) if b"\\" in content or self._key.encode() in content else found
        raise Broken("sent something that is not a JSON object")

    def error(self, server: str, status: int, content: bytes) -> ApiError:
        """The error in a response, or in an event, whose status is 200."""
        try:
            body = self.json(content)
        except Broken:  # the page of a proxy says no more than its status
            body = {} if content.lstrip().startswith((b"<", b"{", b"[", b'"')) else {"message": self.text(content)}
        fields = body["error"] if isinstance(body.get("error"), dict) else body
        if status == 200:
            status = code if type(code := fields.get("code")) is int and 400 <= code <= 599 else 502
        if status in (401, 403, 407):  # the body may quote a part of the key
            advice = "check the variable that key_env names" if self._key else "name one with --option key_env=VARIABLE"
            return ApiError(f"{server} refuses idunno's key ({status}): {advice}", 502, code=KEY_REFUSED)
        if not 400 <= status <= 599:
            return ApiError(f"{server} responded with {status}: redirects are not followed", 502, code=BROKEN)
        message = self._first(fields, "message", "error", "detail") or "it gives no reason"
        message = f"{server} responded with {status}: {message}"
        code, param = self._first(fields, "code", "type"), self._first(fields, "param")
        return ApiError(message, status, code=code[:100] or None, param=param[:100] or None)

    def _first(self, fields: dict[str, Any], *names: str) -> str:
        found = next((one for one in map(fields.get, names) if one and isinstance(one, str | list | dict)), "")
        return self._hide("[address]", str(found))

    def _without_key(self, value: Any) -> Any:
        if not self._key:
            return value
        if isinstance(value, dict):
            return {self._without_key(name): self._without_key(one) for name, one in value.items()}
        if isinstance(value, list):
            return [self._without_key(one) for one in value]
        return value.replace(self._key, "[key]") if isinstance(value, str) else value
