# What idunno needs of an object store.
#
# Rule 1: a request raises NotFound, PermissionDenied, Conflict (a condition failed),
#         InvalidArgument or Unavailable, after the connector has repeated what may yet succeed.
# Rule 2: opening a Bucket or Objects may block while it looks for credentials.
from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import IO, NamedTuple, Protocol

from idunno.plugins.connectors.interface import Progress

# Files and their versions.
from idunno.formats.members import is_listed
from idunno.jobs.store import ABSENT, Entry, check_read, written_meanwhile

# This installation.
from idunno.base.installing.certificates import trusted_ca_file
from idunno.base.installing.python import extra_command

# Tasks.
from idunno.base.tasks import for_each, outcome_of


class Object(NamedTuple):
    key: str
    size: int
    tag: str
    """It changes with the content. Empty if the server has none."""


class Bucket(Protocol):
    """A bucket, opened at the key or prefix of a URL. Listings leave out hidden folders."""

    key: str
    """It has no slash at either end, and may be empty."""

    def url(self, key: str | None = None) -> str: ...

    def below(self, name: str) -> str:
        """The key of `name` under the URL's prefix."""

    def key_of(self, url: str) -> str | None:
        """What another URL of this connector names here. None: it is in another bucket."""

    async def object_at(self, key: str) -> Object | None: ...

    async def objects_below(self, prefix: str) -> dict[str, Object]:
        """By their names below `prefix`, in the order of those. Raises TooLarge."""

    def keys(self, prefix: str, page_size: int = 1000) -> AsyncIterator[list[str]]: ...

    async def children(self, prefix: str) -> tuple[set[str], set[str]]:
        """The names of the files and of the folders in `prefix`, which is empty or ends in /."""

    async def read(self, one: Object, start: int, end: int) -> memoryview:
        """Raises Conflict if the object is no longer the one that was listed."""

    async def try_upload(self) -> None:
        """Raise if `upload` would be refused, and change no object."""

    async def upload(self, file: IO[bytes], progress: Progress | None) -> None:
        """Store all of `file` under `key`, or nothing."""


class Objects(Protocol):
    """The objects under a prefix. Each appears whole or not at all."""

    def url(self, key: str) -> str: ...

    def sizes(self, folder: str) -> AsyncIterator[tuple[str, int]]:
        """The key and size of each object below `folder`."""

    async def read(self, key: str, size: int) -> bytes | bytearray | memoryview:
        """Raises NotFound, and Corrupt if the object has another size."""

    async def download(self, key: str, file: IO[bytes]) -> None: ...

    async def write(self, key: str, content: bytes | Path) -> None: ...
