"""Reads the JSON that clients send."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec


def decode_json[T](data: bytes | msgspec.Raw, kind: type[T], refusal: Callable[[str], Exception]) -> T:
    """JSON from outside as a `kind`. If it is none, raises `refusal` of the reason."""
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise refusal(str(error)) from None


def json_or_text(text: str) -> Any:
    """Parse `text` as JSON; return it unchanged if that fails."""
    try:
        return msgspec.json.decode(text)
    except msgspec.MsgspecError, RecursionError:
        return text
