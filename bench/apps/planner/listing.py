"""The list of servers, with their owners' instructions."""

from __future__ import annotations

from pathlib import Path

import msgspec


class Instructions(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """One way in which the owner runs a server on CPUs. Files are relative to the repository."""

    instructions: str = ""  # where the owner says so
    dockerfile: str = ""
    context: str = "."
    target: str = ""  # "": the last stage
    build_args: dict[str, str] = {}
    image: str = ""  # the published result of that build
    entrypoint: list[str] = []  # replaces ENTRYPOINT and CMD
    command: list[str] = []  # replaces CMD
    volumes: list[str] = []  # all are optional, since an app keeps what it writes
    # These are not judged.
    port: int = 0
    env: dict[str, str] = {}
    note: str = ""


class Server(Instructions, kw_only=True):
    """A repository, with its main instructions and others that are equally valid."""

    repository: str
    commit: str = ""
    alternative: list[Instructions] = []

    @property
    def folder_name(self) -> str:
        return self.repository.replace("/", "+")


class _List(msgspec.Struct, forbid_unknown_fields=True):
    server: list[Server]


def read_servers(path: Path) -> list[Server]:
    """Raises OSError, msgspec.DecodeError."""
    return msgspec.toml.decode(path.read_bytes(), type=_List).server
