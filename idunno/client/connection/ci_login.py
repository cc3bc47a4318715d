"""A login in one line of text, as $IDUNNO_LOGIN holds it (decision 104)."""

from __future__ import annotations

import base64
import os
import re
import ssl
import zlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field

import msgspec

from idunno.base.errors import Unauthenticated
from idunno.base.ids import LOGIN_PREFIX, LOGIN_VARIABLE


@dataclass(frozen=True)
class CiLogin:
    """The content of that text."""

    user: str
    addresses: tuple[str, ...]
    ca_pem: bytes = field(repr=False)
    certificate_pem: bytes = field(repr=False)
    key_pem: bytes = field(repr=False)

    def text(self) -> str:
        """It has only characters that CI systems can mask. zlib adds a checksum."""
        packed = zlib.compress(msgspec.msgpack.encode(self))
        return LOGIN_PREFIX + base64.urlsafe_b64encode(packed).decode().rstrip("=")

    def context(self) -> ssl.SSLContext:
        from idunno.wire.certificates import client_context

        with _pipe_with(self.certificate_pem) as certificate, _pipe_with(self.key_pem) as key:
            return client_context(certificate, key, self.ca_pem)


def read_login(environ: Mapping[str, str]) -> CiLogin:
    """That of the variable, which must be set. Raises Unauthenticated."""
    login = _parse(environ[LOGIN_VARIABLE])
    if isinstance(login, str):
        raise Unauthenticated(
            f"${LOGIN_VARIABLE} {login}: set it to the whole output of `idunno token new --ci`, or unset it"
        )
    return login


def _parse(pasted: str) -> CiLogin | str:
    """The login, or what is wrong with the text."""
    text = re.sub(r"""[\s"'\ufeff]|\\[nr]""", "", pasted)
    if not text:
        return "is empty, as in a CI run that does not get the secret"
    if not text.startswith(LOGIN_PREFIX):
        return "is no login for CI"
    try:
        packed = base64.urlsafe_b64decode(text.removeprefix(LOGIN_PREFIX) + "==")
        return msgspec.msgpack.decode(zlib.decompress(packed), type=CiLogin)
    except ValueError, zlib.error, msgspec.MsgspecError:
        return f"is incomplete or damaged ({len(text)} characters)"


@contextmanager
def _pipe_with(content: bytes) -> Iterator[str]:
    """A path from which a few KiB can be read once, and that is on no disk."""
    reading, writing = os.pipe()
    with open(reading, "rb"):
        with open(writing, "wb") as pipe:
            pipe.write(content)
        yield f"/dev/fd/{reading}"
