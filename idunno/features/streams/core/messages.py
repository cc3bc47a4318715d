# What a stream makes of a message: a request, and then an output or a dead letter.
from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from idunno.base.errors import DecodeError, InvalidArgument, ModelFailed, TooLarge
from idunno.features.streams.api import Input, Outcome
from idunno.features.streams.core.brokers import Headers, Message

SOURCE: Final = "idunno-source"
ERROR: Final = "idunno-error"
ERROR_CODE: Final = "idunno-error-code"
REASON_BYTES_MAX: Final = 2_000
OWN_FAULTS: Final = frozenset(error.code for error in (InvalidArgument, DecodeError, TooLarge, ModelFailed))
"""These make a dead letter. After any other error the message is tried again."""
_CONTENT_TYPES: Final = ("content-type", "contenttype")  # the second is Spring's


def request_of(message: Message) -> Input:
    kind = next((value for name, value in message.headers if name.lower() in _CONTENT_TYPES), None)
    return Input(message.value or b"", kind or b"")


def output_of(message: Message, topic: str, value: bytes | None) -> Message:
    headers = [
        (name, b"application/json" if name.lower() in _CONTENT_TYPES else old) for name, old in _headers(message, topic)
    ]
    return replace(message, value=value, headers=headers)


def dead_letter_of(message: Message, topic: str, outcome: Outcome) -> Message:
    reason = outcome.body[:REASON_BYTES_MAX].decode(errors="ignore").encode()
    headers = [*_headers(message, topic), (ERROR, reason), (ERROR_CODE, outcome.code.encode())]
    return replace(message, headers=headers, fault="")


def stub_of(letter: Message) -> Message:
    """For a dead letter that the broker refuses: only its source and its reason."""
    return Message(b"", None, letter.headers[-3:], letter.partition, letter.offset)


def _headers(message: Message, topic: str) -> Headers:
    """A replayed dead letter, or the output of another stream, has our headers already."""
    source = SOURCE, f"{topic}/{message.partition}/{message.offset}".encode()
    return [*(one for one in message.headers if one[0] not in (SOURCE, ERROR, ERROR_CODE)), source]
