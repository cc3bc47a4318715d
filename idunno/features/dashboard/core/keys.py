# The key of a link to the dashboard, and the cookie that it becomes.
#
# Rule 1: both name a person and an end, and are signed. Nothing is stored, so every node can check
#         them, also without a quorum.
# Rule 2: a browser sends a cookie to every port of a host, so any other server there may get it.
#         It therefore counts only with a proof, which the page keeps where only its own origin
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
    """`added_ms`: when the user of that name was added; None if there is no such user now. So the
    next user of the name has other keys."""

    def __init__(self, secret: bytes, added_ms: Callable[[str], int | None]) -> None:
        self._secret, self._added_ms = secret, added_ms

    def key(self, person: str, now_s: int) -> str:
        return self._signed("link", person, now_s + LINK_S)

    def cookie(self, person: str, now_s: int) -> str:
        return self._signed("cookie", person, now_s + COOKIE_S)

    def proof(self, person: str) -> str:
        """The same for all cookies of the person, because nodes on one host share their cookie."""
        return self._mac("proof", person, 0)

    def person_of_key(self, key: str, now_s: int) -> str | None:
        return self._person("link", key, now_s)

    def person_of_cookie(self, cookie: str, proof: str, now_s: int) -> str | None:
        person = self._person("cookie", cookie, now_s)
        return person if person is not None and _are_equal(proof, self.proof(person)) else None

    def _signed(self, purpose: str, person: str, until_s: int) -> str:
        return f"{_text(person.encode())}.{until_s:x}.{self._mac(purpose, person, until_s)}"

    def _person(self, purpose: str, text: str, now_s: int) -> str | None:
        try:
            name, until, _ = text[:400].split(".")
            person, until_s = base64.urlsafe_b64decode(f"{name}==").decode(), int(until, 16)
        except ValueError:
            return None
        is_valid = now_s < until_s and self._added_ms(person) is not None
        return person if is_valid and _are_equal(text, self._signed(purpose, person, until_s)) else None

    def _mac(self, purpose: str, person: str, until_s: int) -> str:
        signed = f"{purpose} {until_s} {self._added_ms(person)} {person}"
        # As hex, because a terminal takes a last "-" or "_" of a link for punctuation.
        return hmac.digest(self._secret, signed.encode(), "sha256")[:_MAC_BYTES].hex()


def _text(content: bytes) -> str:
    return base64.urlsafe_b64encode(content).decode().rstrip("=")


def _are_equal(shown: str, right: str) -> bool:
    return shown.isascii() and hmac.compare_digest(shown, right)
