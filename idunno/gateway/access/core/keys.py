# API keys: who sent a request, and its rate limit.
#
# Rule 1: a presented key is never kept or logged, only its SHA-256.
from __future__ import annotations

import base64
import binascii
from collections.abc import Iterable
from typing import Final

import msgspec

from idunno.base.errors import Exhausted
from idunno.wire.http_keys import PREFIX, hash_key
from idunno.wire.tokens import PREFIX as TOKEN_PREFIX

RESET_S: Final = 60.0
"""An address's count is reset after this long without a wrong key."""
DELAY_S: Final = 0.1
DELAY_MAX_S: Final = 5.0
ADDRESSES_MAX: Final = 1_000


class Key(msgspec.Struct, frozen=True, gc=False):
    """A valid key, and its user's role."""

    id: str
    secret_hash: bytes
    user: str
    role: str
    requests_per_s: int = 0
    """0: no limit."""


class Keys:
    """The valid keys, each with a token bucket for its rate limit."""

    def __init__(self) -> None:
        self._keys: dict[bytes, Key] = {}
        self._buckets: dict[str, tuple[float, float]] = {}  # by key id: tokens left, and the time of the last update

    def change(self, keys: Iterable[Key]) -> None:
        """Replace the valid keys."""
        self._keys = {key.secret_hash: key for key in keys}
        valid = {key.id for key in self._keys.values()}
        self._buckets = {key: tokens for key, tokens in self._buckets.items() if key in valid}

    def find(self, text: bytes) -> Key | None:
        return self._keys.get(hash_key(text))

    def count(self, key: Key, now: float) -> None:
        """Count a request. An idle key may burst one second's worth. Raises Exhausted."""
        rate = key.requests_per_s
        if not rate:
            return
        tokens, updated = self._buckets.get(key.id, (float(rate), now))
        tokens = min(float(rate), tokens + (now - updated) * rate)
        self._buckets[key.id] = tokens if tokens < 1 else tokens - 1, now  # a refused request costs nothing
        if tokens < 1:
            raise Exhausted(f"key {key.id} may send {rate} requests/s to this node: wait, or use more nodes")


class WrongKeys:
    """How often each address has presented a wrong key."""

    def __init__(self) -> None:
        self._counts: dict[str, tuple[int, float]] = {}

    def add(self, address: str, now: float) -> tuple[int, float]:
        """Returns the count so far, and how long to delay the response."""
        count, last = self._counts.pop(address, (0, now))
        count = 1 if now - last > RESET_S else count + 1
        if len(self._counts) >= ADDRESSES_MAX:
            del self._counts[next(iter(self._counts))]
        self._counts[address] = count, now
        return count, min(DELAY_MAX_S, DELAY_S * 2 ** min(count - 1, 10))


def presented_key(authorization: bytes) -> bytes:
    """The key in a header `Authorization`: that of a Bearer, or the password of a Basic. b"": there
    is none. As with many servers, a name without a password counts as the key."""
    scheme, _, rest = authorization.strip().partition(b" ")
    if scheme.lower() == b"bearer":
        return rest.strip()
    if scheme.lower() != b"basic":
        return b""
    try:
        name, _, password = base64.b64decode(rest.strip(), validate=True).partition(b":")
    except binascii.Error:
        return b""
    return password or name


def is_placeholder(authorization: bytes) -> bool:
    """Whether it is a Bearer that was never meant as a key or token of idunno. One that is revoked,
    cut or quoted must fail, or its user would act as another."""
    scheme, _, rest = authorization.strip().lower().partition(b" ")
    return scheme == b"bearer" and not any(prefix.encode() in rest for prefix in (PREFIX, TOKEN_PREFIX))
