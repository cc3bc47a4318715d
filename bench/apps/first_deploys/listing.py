"""The list of projects, with the requests to each and its owner's answers."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec


class Request(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """One use of an app: a GET, a POST if it has a body, or a browser's visit if it has steps."""

    path: str = "/"
    headers: dict[str, str] = {}
    json: Any = None
    form: dict[str, str | list[str]] = {}
    files: dict[str, tuple[str, str]] = {}  # by field: the name to send, and the file in the project
    steps: list[str | tuple[str, str]] = []  # a button's text to click, or a field's label and what to type
    pattern: str = "(?s).+"  # finds the answer in the response, or in the page's text
    answer: list[str]  # its matches at the owner's own server


class Project(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """A repository with a web app."""

    name: str
    kind: str
    repository: str
    commit: str
    folder: str = "."  # where the owner's commands run
    owner: str = ""  # how its own server was started for the answers
    request: list[Request]

    @property
    def checkout(self) -> str:
        return self.repository.replace("/", "+")


class _List(msgspec.Struct, forbid_unknown_fields=True):
    project: list[Project]
    left_out: dict[str, str] = {}  # the reasons, by repository


def read_projects(path: Path) -> list[Project]:
    """Raises OSError, msgspec.DecodeError."""
    return msgspec.toml.decode(path.read_bytes(), type=_List).project
