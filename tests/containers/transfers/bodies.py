"""Seeded, incompressible bodies, which both ends of a transfer can make."""

import base64
import hashlib
import random

PIECE_BYTES = 32 * 1024


def pieces(seed, size):
    generator = random.Random(seed)
    for at in range(0, size, PIECE_BYTES):
        yield generator.randbytes(min(PIECE_BYTES, size - at))


def texts(seed, size):
    """Of about `size` characters together."""
    return (base64.b64encode(piece).decode() for piece in pieces(seed, size * 3 // 4))


def events(seed, size):
    return (b"data: %b\n\n" % text.encode() for text in texts(seed, size))


def digest(parts):
    found = hashlib.sha256()
    for part in parts:
        found.update(part.encode() if isinstance(part, str) else part)
    return found.hexdigest()
