"""What a dataset job needs of the places that hold its files: S3, shared folders and SDFS.

URLs are canonical (urls.py), and that of a folder ends in a slash. Local paths are relative to the
node's Disk.
"""

from __future__ import annotations

import builtins
import hashlib
import re
from collections.abc import Sequence
from typing import Final, Protocol

import msgspec

from idunno.base.errors import Conflict, NotFound, TooLarge

FILES_MAX: Final = 1_000_000
"""In one listing."""
ABSENT: Final = ""
"""The version of a file that does not exist."""
SPECIAL: Final = "special"
"""The version of what is neither a file nor a folder, such as a symbolic link. It is never read."""
STAGED: Final = re.compile(r"\.idunno-[0-9a-f]+\.tmp")
"""The name of a staged file, in the folder of its target."""


class Entry(msgspec.Struct, frozen=True, gc=False):
    name: str  # relative to the folder
    size: int
    version: str  # the same from `list`, `stat` and `publish`


class Copy(msgspec.Struct, frozen=True, gc=False):
    """The bytes [start, end) of a file, which go to `offset` of a local one."""

    file: Entry
    start: int
    end: int
    offset: int


class Store(Protocol):
    """Each call has the rights that one user has at that moment, and a deadline. All raise
    PermissionDenied, InvalidArgument, and Unavailable or DiskFailed for what another attempt or
    another node may get past, such as a location's folder that is not there."""

    async def list(self, folder: str) -> Sequence[Entry]:
        """All files below it, sorted by name: hidden ones too, but not those in hidden folders
        (`members.is_listed`). Empty if there is no such folder. Raises TooLarge above FILES_MAX."""
        ...

    async def stat(self, folder: str, name: str) -> Entry | None:
        """None: there is no such file, or it is a folder."""
        ...

    async def fetch(self, folder: str, copies: Sequence[Copy], path: str) -> None:
        """Write into the file at `path`, which exists. Raises Conflict if a file has another
        version before or after it is read, and NotFound if it is gone; both name it."""
        ...

    async def digests(self, folder: str, files: Sequence[Entry]) -> builtins.list[str]:
        """The `digest_of` each file's bytes, by which it is known after a copy or a restore has
        changed its version. Reads all of them, and raises as `fetch`."""
        ...

    async def stage(self, folder: str, name: str, path: str) -> str:
        """Do as much of a write as readers cannot see. Returns a handle for `publish` or `discard`,
        until which the file at `path` stays."""
        ...

    async def publish(self, folder: str, name: str, staged: str, replaces: str) -> str:
        """Let the file appear, whole and durable, and return its version. Raises Conflict unless
        the present version is `replaces`, and NotFound if the staged file was deleted."""
        ...

    async def discard(self, folder: str, name: str, staged: str) -> None:
        """After a `publish` that has failed, or instead of one."""
        ...

    async def delete(self, folder: str, files: Sequence[Entry]) -> None:
        """Skips those that are gone or have another version. Removes folders that become empty."""
        ...

    async def probe_conditions(self, folder: str) -> bool:
        """Whether the store itself refuses to create a file that exists. If not, `publish` can
        overwrite what appears just after its comparison. Needs the right to write, since it tries
        that with a staged file, which it removes."""
        ...


class Stores(Protocol):
    def of(self, user: str) -> Store: ...

    async def check(self, user: str, source: str, output: str, *, share_results: bool) -> None:
        """Raises PermissionDenied unless the user may read `source`, a file or folder without a
        final slash, and write `output`, and no more users can read that than the source."""
        ...


class External(Protocol):
    """S3 and shared folders, with the node's own rights. `root` is the URL of a location."""

    def at(self, root: str) -> Store:
        """The caller has checked that all folders and names are inside `root`."""
        ...

    async def sample(self, root: str) -> Sequence[Entry]:
        """A few of its files, by which nodes compare what they see. Raises if it cannot be used."""
        ...

    async def stop(self) -> None: ...


def staged_name(number: int) -> str:
    return f".idunno-{number:016x}.tmp"


def digest_of(content: bytes | bytearray | memoryview | hashlib._Hash) -> str:
    """The first 16 hex digits of the SHA-256 of bytes, or of a `hashlib.sha256` fed with them."""
    hashed = hashlib.sha256(content) if isinstance(content, bytes | bytearray | memoryview) else content
    return hashed.hexdigest()[:16]


def check_read(folder: str, listed: Entry, present: Entry | None) -> None:
    """Raises NotFound or Conflict unless the file is as it was listed."""
    if present is None:
        raise NotFound(f"{folder}{listed.name} was deleted after it was listed: run the job again")
    if present.version != listed.version:
        raise Conflict(f"{folder}{listed.name} has changed since it was listed: run the job again")


def check_replaces(url: str, replaces: str, present: Entry | None) -> None:
    """Raises Conflict unless the file has that version."""
    if (ABSENT if present is None else present.version) != replaces:
        raise written_meanwhile(url)


def written_meanwhile(url: str) -> Conflict:
    return Conflict(f"{url} was written or deleted meanwhile: run the job again")


def lacks_conditions(folder: str) -> str:
    """The warning for a folder that fails `Store.probe_conditions`. The URL comes late, because
    a long note is cut."""
    return (
        f"without conditional writes a Delta commit can overwrite another writer's, and {folder} has none: "
        "let only one program at a time write to a table there"
    )


def check_count(folder: str, files: int) -> None:
    if files > FILES_MAX:
        raise TooLarge(f"{folder} has more than {FILES_MAX:,} files: run a job for each of its folders")
