"""The client RPCs for secrets, and their types. They are stable: fields may only be added."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.wire.calls import Empty, Method, Role


class SecretInfo(msgspec.Struct, AsDataclass, frozen=True):
    """A secret, without its value."""

    name: str
    updated: str  # ISO 8601, in UTC
    models: list[str] = []  # those that get each new value
    copies: list[str] = []  # the models that have their own copy, which only `config` changes


class SecretList(msgspec.Struct, frozen=True):
    secrets: list[SecretInfo]  # the caller's own, by name


class PutSecret(msgspec.Struct, frozen=True):
    name: str
    value: str
    request: str


class DropSecret(msgspec.Struct, frozen=True):
    name: str
    request: str
    force: bool = False  # also if that stops a version


class EnvFile(msgspec.Struct, frozen=True):
    model: str
    values: dict[str, str]
    kept: tuple[str, ...] = ()  # secrets of the serving version to add, as far as the caller may have them


class SealedEnv(msgspec.Struct, frozen=True):
    sealed: bytes = b""  # equal for the same caller, model and values, and of no use to another caller
    is_serving: bool = True  # the serving version has just these
    kept: tuple[str, ...] = ()  # those that were added


class AskRestarts(msgspec.Struct, frozen=True):
    name: str  # of a secret of the caller


class Restarts(msgspec.Struct, frozen=True):
    """Where processes still have an earlier value, in words."""

    pending: list[str] = []
    failed: list[str] = []
    delayed: list[str] = []  # those of `failed` that only wait for room on their disk


SET_SECRET: Final = Method("secret.set", PutSecret, Empty, Role.USER, known_by="request")
REMOVE_SECRET: Final = Method("secret.rm", DropSecret, Empty, Role.USER, known_by="request")
SECRETS: Final = Method("secret.ls", Empty, SecretList, Role.USER, provisional=True)
SEAL_ENV: Final = Method("secret.seal", EnvFile, SealedEnv, Role.USER, provisional=True)
RESTARTS: Final = Method("secret.restarts", AskRestarts, Restarts, Role.USER, provisional=True)
