# The key of a link to the dashboard, and the cookie that it becomes.
#
# Rule 1: both name a user and an expiry time, and are signed. Nothing is stored, so every node can
#         check them, also without a quorum.
# Rule 2: a browser sends a cookie to every port of a host, so any other server there may get it.
#         It therefore is valid only with a proof, which the page keeps where only its own origin
#         can read it.
from __future__ import annotations

import base64
import hmac
from collections.abc import Callable
from typing import Final

LINK_S: Final = 3_600
"""Links stay in terminals and their logs."""
COOKIE_S: Final = 7 * 86_400
_MAC_BYTES: Final = 20


class Signer:
    """`added_ms` returns when a user was added, or None for an unknown user. So a later user with
    the same name has different keys."""

    def __init__(self, secret: bytes, added_ms: Callable[[str], int | None]) -> None:
        self._secret, self._added_ms = secret, added_ms

    def key(self, user: str, now_s: int) -> str:
        return self._signed("link", user, now_s + LINK_S)

    def cookie(self, user: str, now_s: int) -> str:
        return self._signed("cookie", user, now_s + COOKIE_S)

    def proof(self, user: str) -> str:
        """The same for all cookies of the user, because nodes on one host share their cookie."""
        return self._mac("proof", user, 0)

    def user_of_key(self, key: str, now_s: int) -> str | None:
        return self._user("link", key, now_s)

    def user_of_cookie(self, cookie: str, proof: str, now_s: int) -> str | None:
        user = self._user("cookie", cookie, now_s)
        return user if user is not None and _are_equal(proof, self.proof(user)) else None

    def _signed(self, purpose: str, user: str, until_s: int) -> str:
        return f"{_text(user.encode())}.{until_s:x}.{self._mac(purpose, user, until_s)}"

    def _user(self, purpose: str, text: str, now_s: int) -> str | None:
        try:
            name, until, _ = text[:400].split(".")
            user, until_s = base64.urlsafe_b64decode(f"{name}==").decode(), int(until, 16)
        except ValueError:
            return None
        is_valid = now_s < until_s and self._added_ms(user) is not None
        return user if is_valid and _are_equal(text, self._signed(purpose, user, until_s)) else None

    def _mac(self, purpose: str, user: str, until_s: int) -> str:
        signed = f"{purpose} {until_s} {self._added_ms(user)} {user}"
        # As hex, because a terminal treats a trailing "-" or "_" of a link as punctuation.
        return hmac.digest(self._secret, signed.encode(), "sha256")[:_MAC_BYTES].hex()


def _text(content: bytes) -> str:
    return base64.urlsafe_b64encode(content).decode().rstrip("=")


def _are_equal(shown: str, right: str) -> bool:
    return shown.isascii() and hmac.compare_digest(shown, right)
