"""What a model version may use beyond its own files."""

from __future__ import annotations

from typing import Final

import msgspec


class Access(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The secrets and ports of a version. False if it has none. It is stored in the log."""

    secrets: tuple[str, ...] = ()  # each becomes the environment variable of its name
    ports: tuple[int, ...] = ()  # the TCP ports to which it may connect
    env_file: tuple[str, ...] = ()  # the names in its .env file, whose values are secrets of the version

    def __bool__(self) -> bool:
        return self != NO_ACCESS

    @property
    def secret_names(self) -> tuple[str, ...]:
        return (*self.secrets, *self.env_file)

    def __str__(self) -> str:
        parts = ("secrets", self.secrets), ("env file with", self.env_file), ("ports", self.ports)
        return "; ".join(f"{what} {', '.join(map(str, names))}" for what, names in parts if names)


NO_ACCESS: Final = Access()
