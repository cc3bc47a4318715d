"""The cookie that stands for a key at the host of one private app (decision 112).

Its value is KEY_ID.EXPIRY.MAC, signed with the key's hash. Every gateway has that hash, so none
stores a session. All times are seconds since 1970.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from idunno.gateway.access.core.keys import Key

NAME: Final = b"__Host-idunno-session"
"""With this prefix, browsers let no other host set it."""
LIFETIME_S: Final = 7 * 24 * 3600
RENEWAL_S: Final = 24 * 3600
"""From this age on, a request with the key itself gets a new cookie."""
_PURPOSE: Final = "idunno app session 1"
_parse: Final = re.compile(NAME + rb"=([\w-]{1,64})\.([1-9][0-9]{0,11})\.([0-9a-f]{64})").fullmatch


class Scope(NamedTuple):
    """Where a cookie is valid."""

    host: str
    model: str


class Session(NamedTuple):
    """What a cookie claims."""

    key_id: str
    expiry: int
    mac: bytes

    def is_valid(self, key: Key, scope: Scope, now: float) -> bool:
        if not any(key.secret_hash):  # blanked, as in a backup without secrets: anyone could sign with it
            return False
        return now < self.expiry and hmac.compare_digest(self.mac, _mac(key, scope, self.expiry))

    def is_fresh(self, now: float) -> bool:
        began = self.expiry - LIFETIME_S
        return now - began < RENEWAL_S


def sessions_in(cookie_lines: Iterable[bytes]) -> list[Session]:
    """All that have the right form, so that a false one cannot hide the true one."""
    parsed = (_parse(cookie.strip(b" \t")) for line in cookie_lines for cookie in line.split(b";"))
    return [Session(found[1].decode(), int(found[2]), found[3]) for found in parsed if found]


def set_cookie_line(key: Key, scope: Scope, now: int) -> bytes:
    """Without Max-Age, a browser forgets the cookie when it forgets the key."""
    expiry = now + LIFETIME_S
    value = b"%b.%d.%b" % (key.id.encode(), expiry, _mac(key, scope, expiry))
    return b"set-cookie: %b=%b; Path=/; Secure; HttpOnly; SameSite=Strict\r\n" % (NAME, value)


def _mac(key: Key, scope: Scope, expiry: int) -> bytes:
    signed = f"{_PURPOSE}\n{scope.host}\n{scope.model}\n{expiry}"
    return hmac.digest(key.secret_hash, signed.encode(), "sha256").hex().encode()
