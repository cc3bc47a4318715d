"""The hashes by which gateways and model processes recognise a conversation.

They only choose where a request runs. The engine compares the tokens, so a wrong match costs time,
and never gives a request another's context.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

TURNS_MAX: Final = 64
"""How many turns back a cached prompt is recognised."""
BLOCK_BYTES: Final = 256
"""A completion has no turns, so each block of its prompt counts as one."""
BODY_BYTES_MAX: Final = 1 << 20
BRACKETS_MAX: Final = 10_000
"""A gateway hashes no larger body, because its other requests wait meanwhile."""


class Prefixes(NamedTuple):
    key: bytes = b""
    """The hash of the first turn, which all later ones share. Empty: there is no prompt."""
    turns: Sequence[bytes] = ()
    """The hash of each turn's whole prompt, from this one backwards."""
    kept: Sequence[bytes] = ()
    """Those by which a slot is found again: this turn's and, if that is most of it, the previous
    one's, since the last message may be edited."""
    head: bytes = b""
    """The hash of the first message, which is usually a system prompt."""


class _Part(msgspec.Struct):
    text: str | None = None


class _Message(msgspec.Struct):
    role: str
    content: str | list[_Part] | None = None


class _Prompted(msgspec.Struct):
    messages: list[_Message] | None = None
    prompt: Any = None


def prefixes_of(body: bytes | dict[str, Any]) -> Prefixes:
    """Takes the request for a chat or a completion."""
    try:
        if isinstance(body, dict):
            asked = msgspec.convert(body, _Prompted)
        elif len(body) <= BODY_BYTES_MAX and body.count(b"{") + body.count(b"[") <= BRACKETS_MAX:
            asked = msgspec.json.decode(body, type=_Prompted)
        else:
            return Prefixes()
        return _hashed(_messages(asked.messages) if asked.messages else _blocks(asked.prompt))
    except (msgspec.MsgspecError, UnicodeError, RecursionError):  # the model says what is wrong
        return Prefixes()


def turns_behind(turns: Sequence[bytes], kept: Collection[bytes]) -> int:
    """How many of a request's turns a slot lacks. TURNS_MAX: it has another conversation."""
    return next((count for count, turn in enumerate(turns) if turn in kept), TURNS_MAX)


def draw(key: bytes, name: str) -> int:
    """A random number that is the same on every node. Sorting by it is rendezvous hashing."""
    return int.from_bytes(hashlib.blake2b(key + name.encode(), digest_size=8).digest())


def _messages(messages: Sequence[_Message]) -> Iterator[tuple[bytes, bool]]:
    """Each message, and whether a turn's prompt ends with it."""
    for message, following in zip(messages, [*messages[1:], None], strict=True):
        content = message.content or ""
        text = content if isinstance(content, str) else "\n".join(part.text or "" for part in content)
        is_last = following is None or (following.role == "assistant" and message.role in ("user", "tool"))
        yield f"{message.role}\0{text}\0".encode(), is_last


def _blocks(prompt: object) -> Iterator[tuple[bytes, bool]]:
    text = msgspec.json.encode(prompt).strip(b'["]') if prompt else b""
    return ((text[at : at + BLOCK_BYTES], True) for at in range(0, len(text), BLOCK_BYTES))


def _hashed(pieces: Iterable[tuple[bytes, bool]]) -> Prefixes:
    hasher, head, size = hashlib.blake2b(digest_size=8), b"", 0
    turns, sizes = [], [0]
    for piece, ends_turn in pieces:
        hasher.update(piece)
        size += len(piece)
        head = head or hasher.digest()
        if ends_turn:
            turns.append(hasher.digest())
            sizes.append(size)
    if not turns:
        return Prefixes()
    latest = turns[::-1][:TURNS_MAX]
    return Prefixes(turns[0], latest, latest[: 2 if 2 * sizes[-2] >= size else 1], head)
