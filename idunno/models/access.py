"""What a model version may use beyond its own files."""

from __future__ import annotations

from typing import Final

import msgspec


class Access(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The secrets and ports of a version. False if it has none. It is stored in the log."""

    secrets: tuple[str, ...] = ()  # each becomes the environment variable of its name
    ports: tuple[int, ...] = ()  # the TCP ports to which it may connect

    def __bool__(self) -> bool:
        return self != NO_ACCESS


NO_ACCESS: Final = Access()
