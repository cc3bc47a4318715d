"""What a model version may use beyond its own files."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from idunno.base.errors import InvalidArgument

PORTS_MAX: Final = 32
"""Of a version, and of a user's grant."""
PORTS_VARIABLE: Final = "IDUNNO_PORTS"
"""Tells a model's process which ports it has."""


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


def checked_ports(ports: Sequence[int]) -> tuple[int, ...]:
    """Sorted, and each once. Raises InvalidArgument."""
    if not isinstance(ports, Iterable) or any(type(port) is not int or not 0 < port < 65536 for port in ports):
        raise InvalidArgument("ports are a list of numbers from 1 to 65535, such as [5432, 443]")
    if len(ports) > PORTS_MAX:
        raise InvalidArgument(f"these are {len(ports)} ports, but the limit is {PORTS_MAX}")
    return tuple(sorted(set(ports)))


def port_list(ports: Iterable[int]) -> str:
    """As commands take them."""
    return ",".join(map(str, ports))
