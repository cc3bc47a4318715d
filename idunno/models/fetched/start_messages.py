"""The messages of the start of `--fetch` in the sandbox. Each is a line of JSON.

The client starts a helper (worker/fetching/main.py), which installs the packages and starts the
project's process (runner/fetching.py). The client talks to that process over a socket.
"""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

import msgspec

from idunno.models.findings import Finding

LINE_BYTES_MAX: Final = 1024 * 1024
"""Of a line to the client."""


class HelperPlan(msgspec.Struct, frozen=True):
    """The helper's first line. A second one ends the project, and the end of input the helper."""

    cache: str  # the locked folder with the packages of `idunno try`
    files: dict[str, str]  # the absolute path of each file of the version
    certificates: str  # a file that the project may read; "": none
    connection: int  # the descriptor of the project's socket
    secrets: list[str]  # the values to mask in its output
    offline_with: list[str] | None  # the archives that it gets instead of a network


class Event(msgspec.Struct, frozen=True):
    """From the helper. The text of "started" is the project's home, and "ended" says how."""

    kind: Literal["step", "notice", "line", "started", "ended"]
    text: str
    findings: tuple[Finding, ...] = ()  # the refusal in a notice; at the end, the causes of any failure


class LoadProject(msgspec.Struct, frozen=True, tag=True):
    runtime: str
    variables: dict[str, str]
    secrets: list[str]  # the names of those that are masked
    hosts: tuple[str, ...]
    has_effects: bool  # as in Setup
    is_offline: bool


class Send(msgspec.Struct, frozen=True, tag=True):
    """A warm request."""

    method: str
    target: str
    headers: dict[str, str]
    body: bytes
    file: str  # the name of the file that is the body, if it is one


class RunPython(msgspec.Struct, frozen=True, tag=True):
    code: str


class IsDownloading(msgspec.Struct, frozen=True, tag=True):
    """Asks about the project's threads."""


Command: TypeAlias = LoadProject | Send | RunPython | IsDownloading


class Reply(msgspec.Struct, frozen=True):
    """From the project's process, for each command."""

    error: str = ""
    status: int = 200
    start: bytes = b""  # of a response's body
    location: str = ""
    is_downloading: bool = False


def line_of(message: msgspec.Struct) -> bytes:
    return msgspec.json.encode(message) + b"\n"
