# What idunno needs of an object store: a Store, Backups and Locations.
#
# Rule: a request raises NotFound, PermissionDenied, Conflict (a condition failed), InvalidArgument
#       or Unavailable, after the connector has repeated what another attempt may get through.
from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from pathlib import Path
from typing import IO, NamedTuple, Protocol

from idunno.base.installing.certificates import trusted_ca_file
from idunno.base.installing.python import extra_command
from idunno.base.tasks import for_each, outcome_of
from idunno.formats.members import is_listed
from idunno.jobs.store import ABSENT, Entry, check_read, written_meanwhile
from idunno.plugins.connectors.interface import Progress

__all__ = ["Backups", "Bucket", "Locations", "Object", "Objects", "Store", "Versions"]
__all__ += ["ABSENT", "Entry", "check_read", "is_listed", "written_meanwhile"]  # files and their versions
__all__ += ["extra_command", "trusted_ca_file"]  # this installation
__all__ += ["for_each", "outcome_of"]  # tasks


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


class Store(Protocol):
    def split_url(self, url: str) -> tuple[str, str]:
        """The bucket's name and the key."""

    def open_bucket(self, url: str, *, reads_only: bool = False) -> Bucket:
        """It may block while it looks for credentials. `reads_only`: nothing large is sent."""


class Objects(Protocol):
    """The objects under a prefix. Each appears whole or not at all."""

    def url(self, key: str) -> str: ...

    def sizes(self, folder: str) -> AsyncIterator[tuple[str, int]]:
        """The key and size of each object below `folder`."""

    async def read(self, key: str, size: int) -> bytes | bytearray | memoryview:
        """Raises NotFound, and Corrupt if the object has another size."""

    async def download(self, key: str, file: IO[bytes]) -> None: ...

    async def write(self, key: str, content: bytes | Path) -> None: ...


class Backups(Protocol):
    def open_objects(self, url: str) -> Objects:
        """It may block, as `open_bucket` does."""


class Versions(Protocol):
    """Files that others may change at any time. `folder` is a URL that ends in a slash. Each method
    keeps the promises of its counterpart in `Store` of jobs/store.py."""

    def forget_settings(self) -> None: ...

    def pages(self, folder: str, size: int, *, only_plain: bool) -> AsyncGenerator[list[Entry]]:
        """`only_plain`: leave out the files whose names cannot be read."""

    async def stat(self, folder: str, name: str) -> Entry | None: ...

    async def read(self, folder: str, file: Entry, at: int, end: int, take: Callable[[int, memoryview], None]) -> None:
        """Gives `take` each piece of [at, end) with its position, once and in order."""

    async def publish(self, folder: str, name: str, content: memoryview, replaces: str) -> str: ...

    async def delete(self, folder: str, file: Entry) -> None: ...

    async def probe_conditions(self, folder: str, name: str) -> bool:
        """Tries them with the new file `name`, and removes it."""


class Locations(Protocol):
    def open_versions(self) -> Versions: ...
