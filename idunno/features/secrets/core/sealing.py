"""Encrypts variables with AES-SIV, and reads and writes the file of keys.

A sealed value is its key's id and then the ciphertext. Equal values of one owner and name give
equal bytes, so `apply` can compare them, but nobody else can test a guess."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec
from blake3 import blake3
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV

from idunno.base.errors import Corrupt

KEY_FILE: Final = "secrets.key"
KEY_BYTES: Final = 64
ID_BYTES: Final = 8


def id_of(key: bytes) -> bytes:
    return blake3(key, derive_key_context="idunno secrets key id").digest(ID_BYTES)


def key_id_in(sealed: bytes) -> bytes:
    return sealed[:ID_BYTES]


def seal(key: bytes, owner: str, name: str, values: Mapping[str, str]) -> bytes:
    return id_of(key) + AESSIV(key).encrypt(msgspec.msgpack.encode(values, order="sorted"), _context(owner, name))


def unseal(key: bytes, owner: str, name: str, sealed: bytes) -> dict[str, str]:
    """Raises Corrupt."""
    try:
        return msgspec.msgpack.decode(
            AESSIV(key).decrypt(sealed[ID_BYTES:], _context(owner, name)), type=dict[str, str]
        )
    except InvalidTag, ValueError:
        raise Corrupt(f"{name} was not encrypted for {owner}: deploy the model again") from None


def _context(owner: str, name: str) -> list[bytes]:
    """An .env file is sealed before its version has a number."""
    model, at, _ = name.partition("@")
    return [owner.encode(), (model + at).encode()]


def encode_keys(keys: Iterable[bytes]) -> bytes:
    return "".join(f"{key.hex()}\n" for key in keys).encode()


def decode_keys(content: bytes) -> list[bytes]:
    """Raises Corrupt."""
    try:
        keys = [bytes.fromhex(line) for line in content.decode().split()]
    except ValueError:
        raise Corrupt(f"{KEY_FILE} is not hexadecimal") from None
    if any(len(key) != KEY_BYTES for key in keys):
        raise Corrupt(f"{KEY_FILE} has a key of a wrong length")
    return keys
