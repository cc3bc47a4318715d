# What the client and its download process tell each other, as lines of JSON.
from __future__ import annotations

import msgspec

from idunno.client.hub.sources import Source
from idunno.models.kinds.repositories import Choices, Selection


class Request(msgspec.Struct, frozen=True):
    source: Source
    choices: Choices
    download: bool
    """False: only find the commit, and check that a kind serves it."""


class Note(msgspec.Struct, frozen=True, tag=True):
    text: str


class Progress(msgspec.Struct, frozen=True, tag=True):
    done: int
    total: int


class Fetched(msgspec.Struct, frozen=True, tag=True):
    commit: str
    kind: str
    selection: Selection
    paths: dict[str, str]
    """Of the selected files, in the cache."""


class Failed(msgspec.Struct, frozen=True, tag=True):
    code: str
    text: str


type Report = Note | Progress | Fetched | Failed
