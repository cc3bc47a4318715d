# API keys: who sent a request, and its rate limit.
#
# Rule 1: a presented key is never kept or logged, only its SHA-256.
from __future__ import annotations

import base64
import binascii
import math
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from typing import Final

import msgspec

from idunno.base.errors import Exhausted
from idunno.wire.http_keys import ALL_MODELS, PREDICT, PREFIX, REQUESTS_PER_S, Rights, hash_key
from idunno.wire.tokens import PREFIX as TOKEN_PREFIX

RESET_S: Final = 60.0
"""An address's count is reset after this long without a wrong key."""
DELAY_S: Final = 0.1
DELAY_MAX_S: Final = 5.0
ADDRESSES_MAX: Final = 1_000
BUNDLE_ROOM: Final = 256
"""Four full bundles. Nearer to its limit, each request of a key is checked by itself."""
REPORT_S: Final = 30.0
"""How often the node is told that a key is in use."""


class Key(msgspec.Struct, frozen=True, gc=False):
    """A key that is not revoked, and its user's role."""

    id: str
    secret_hash: bytes
    user: str
    role: str
    requests_per_s: int = 0
    """0: no limit."""
    allow: tuple[str, ...] = ()
    models: tuple[str, ...] = ()
    left_s: float = math.inf
    """Until it expires. A duration, since this machine's clock may differ from cluster time."""
    apps: tuple[str, ...] = (ALL_MODELS,)
    """The names and patterns of other users' private apps that it opens."""


class KeyState:
    """A key at this gateway: its rights, its token bucket and its counters."""

    def __init__(self, key: Key, now: float) -> None:
        self.update(key, now)
        self.requests = self.prompt_tokens = self.completion_tokens = 0
        self.report_at = -math.inf
        self._bucket, self._filled = float(key.requests_per_s), -math.inf

    @cached_property
    def rights(self) -> Rights:
        """They never change. Compiling those of all keys at once would stall requests."""
        return Rights(self.key.allow, self.key.models)

    @cached_property
    def apps(self) -> Rights:
        return Rights((PREDICT,), self.key.apps)

    def update(self, key: Key, now: float) -> None:
        self.key, self.expires = key, now + key.left_s
        vars(self).pop("apps", None)  # they change with its user's role
        self.has_own_rate = key.requests_per_s not in (0, REQUESTS_PER_S)  # it holds on loopback too

    def take(self, now: float) -> bool:
        """Apply the rate limit. An idle key may burst one second's worth. Returns whether it has
        room for a bundle. Raises Exhausted."""
        rate = self.key.requests_per_s
        self._bucket, self._filled = min(rate, self._bucket + (now - self._filled) * rate), now
        if self._bucket < 1:  # a refused request costs nothing
            raise Exhausted(f"key {self.key.id} may send {rate} requests/s to this node: wait, or use more nodes")
        self._bucket -= 1
        return self._bucket >= BUNDLE_ROOM

    def add_bundled(self, count: int, *, is_rated: bool) -> None:
        """Count the requests that have joined a checked one. Concurrent bundles may overdraw the
        bucket, and later requests pay for that."""
        self.requests += count
        self._bucket -= count if is_rated or self.has_own_rate else 0


class Keys:
    """`report` gets the id of a key in use, and whether it has expired."""

    def __init__(self, report: Callable[[str, bool], None] = lambda key, has_expired: None) -> None:
        self._report = report
        self._states: dict[bytes, KeyState] = {}
        self._by_id: dict[str, KeyState] = {}

    def __iter__(self) -> Iterator[KeyState]:
        return iter(self._states.values())

    def change(self, keys: Iterable[Key], now: float = 0.0) -> None:
        """Replace the keys. Those that stay keep their counters."""
        old, self._states, self._by_id = self._by_id, {}, {}
        for key in keys:
            state = old.get(key.id) or KeyState(key, now)
            self._states[key.secret_hash] = self._by_id[key.id] = state
            state.update(key, now)

    def is_valid(self, state: KeyState, now: float) -> bool:
        """Whether a key that was found is still neither revoked nor expired."""
        return self._states.get(state.key.secret_hash) is state and now < state.expires

    def find(self, text: bytes, now: float) -> KeyState | None:
        """It may have expired."""
        state = self._states.get(hash_key(text))
        if state is not None and now >= state.report_at:
            self.note_use(state, now)
        return state

    def with_id(self, key_id: str) -> KeyState | None:
        """An id is public, and proves nothing."""
        return self._by_id.get(key_id)

    def note_use(self, state: KeyState, now: float) -> None:
        if now >= state.report_at:
            state.report_at = now + REPORT_S
            self._report(state.key.id, now >= state.expires)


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
    name, _, password = basic_credentials(authorization).partition(b":")
    return password or name


def basic_credentials(authorization: bytes) -> bytes:
    """NAME:PASSWORD of a Basic; b"" for anything else."""
    scheme, _, rest = authorization.strip().partition(b" ")
    try:
        return base64.b64decode(rest.strip(), validate=True) if scheme.lower() == b"basic" else b""
    except binascii.Error:
        return b""


def is_basic(authorization: bytes) -> bool:
    return authorization[:6].lower() == b"basic "


def has_key(authorization: bytes) -> bool:
    """Whether it is meant as a key of idunno, and not as a placeholder or a proxy's password."""
    return PREFIX.encode() in (authorization + presented_key(authorization)).lower()


def is_placeholder(authorization: bytes) -> bool:
    """Whether it is a Bearer that was never meant as a key or token of idunno. One that is revoked,
    cut or quoted must fail, or its user would act as another."""
    scheme, _, rest = authorization.strip().lower().partition(b" ")
    return scheme == b"bearer" and not any(prefix.encode() in rest for prefix in (PREFIX, TOKEN_PREFIX))
