# The format of HTTP API keys: "idunno_http_" and 52 characters. They go into a header, so those are
# only a-z and 2-7.
#
# Rule 1: the cluster stores only the hash of the whole text. The text has 256 random bits, so a
#         plain SHA-256 is enough, and a look-up by it needs no comparison in constant time.
from __future__ import annotations

import base64
import hashlib
import secrets
from typing import Final

from idunno.wire.tokens import Entropy

PREFIX: Final = "idunno_http_"
_ID_BYTES, _SECRET_BYTES = 6, 32


def make_key(rng: Entropy = secrets) -> tuple[str, str, bytes]:
    """A new key: its text (shown once), its public id, and its hash (stored)."""
    text = PREFIX + base64.b32encode(rng.token_bytes(_SECRET_BYTES)).decode("ascii").rstrip("=").lower()
    return text, rng.token_bytes(_ID_BYTES).hex(), hash_key(text.encode())


def hash_key(text: bytes) -> bytes:
    return hashlib.sha256(text).digest()
