# Lookups and changes about files that move no content. Programs
# call them on a connected cluster (client/files/files.py), other code on a FileClient.
from __future__ import annotations

from typing import Final

from idunno.base.errors import NotFound
from idunno.sdfs.client.retry import Asker
from idunno.sdfs.core.api import (
    EMPTY_TRASH,
    LIST,
    LIST_TRASH,
    REPAIR,
    RESTORE,
    SCRUB,
    STAT,
    STORE,
    VERSIONS,
    WHERE,
    ByName,
    EmptyTrash,
    EmptyTrashResponse,
    FileInfo,
    List,
    ListRow,
    ListTrash,
    Repair,
    RepairResponse,
    RestoreFile,
    RestoreResponse,
    Scrub,
    ScrubResponse,
    Stat,
    Store,
    StoreResponse,
    TrashRow,
    VersionRow,
    Versions,
    WhereResponse,
)

REQUEST_S: Final = 30.0


class FileCalls:
    """The methods that need nothing but `_asker`."""

    def _asker(self, what: str) -> Asker:
        """The connection to the cluster for one call; `what` is for messages."""
        raise NotImplementedError

    async def stat(self, name: str, *, version: int | None = None) -> FileInfo:
        """Return the size, version, owner and blocks of a file. Raises NotFound.

        >>> (await cluster.stat("greeting.txt")).size
        """
        return (await self._asker(f"stat of {name}").ask(STAT, Stat(name, version))).stored()

    async def versions(self, name: str) -> list[VersionRow]:
        """List the versions of a file, the newest first. Raises NotFound.

        >>> await cluster.versions("greeting.txt")
        """
        asker = self._asker(f"versions of {name}")
        response = await asker.ask(VERSIONS, Versions(name))
        rows = response.versions
        while response.more and response.versions:
            try:
                response = await asker.ask(VERSIONS, Versions(name, before=rows[-1].version))
            except NotFound:  # the file was deleted meanwhile: return the versions found
                break
            rows += response.versions
        return rows

    async def ls(self, prefix: str = "", *, system: bool = False, long: bool = False) -> list[ListRow]:
        """List the files whose names begin with `prefix`, sorted by name.

        With `long` each row also tells the sizes of all versions, and what they take on disk.
        `system` shows the system's own files too.

        >>> [row.name for row in await cluster.ls("images/")]
        """
        asker = self._asker(f"ls {prefix}")
        rows: list[ListRow] = []
        after = ""
        while True:
            page = await asker.ask(LIST, List(prefix, after, system=system, long=long))
            rows += page.files
            if not page.more or not page.files:
                return rows
            after = page.files[-1].name

    async def where(self, name: str) -> WhereResponse:
        """Return the nodes that hold each block of a file. Raises NotFound.

        >>> await cluster.where("images/cats.zip")
        """
        return await self._asker(f"where {name}").ask(WHERE, ByName(name))

    async def store(self, node: str = "") -> StoreResponse:
        """List the files that have a block on `node`, by default on the connected node.

        >>> await cluster.store("n2")
        """
        asker = self._asker(f"store {node}")
        page = await asker.ask(STORE, Store(node))
        rows = list(page.files)
        while page.more:
            page = await asker.ask(STORE, Store(page.node, page.next))
            rows += page.files
        return StoreResponse(page.node, rows)

    async def trash(self, prefix: str = "") -> list[TrashRow]:
        """List what was deleted or has expired in the last day, the oldest first.

        >>> await cluster.trash("images/")
        """
        asker = self._asker(f"trash {prefix}")
        page = await asker.ask(LIST_TRASH, ListTrash(prefix))
        rows = list(page.entries)
        while page.more:
            page = await asker.ask(LIST_TRASH, ListTrash(prefix, rows[-1].entry))
            rows += page.entries
        return rows

    async def restore(self, name: str) -> RestoreResponse:
        """Take a file out of the trash, with all versions that are there.

        Raises NotFound, PermissionDenied, Conflict (there is a new file of that name).

        >>> await cluster.restore("greeting.txt")
        """
        asker = self._asker(f"restore of {name}")
        return await asker.ask(RESTORE, RestoreFile(name, asker.new_id()))

    async def empty_trash(self, prefix: str = "") -> EmptyTrashResponse:
        """Permanently delete the caller's files below `prefix` from the trash.

        >>> await cluster.empty_trash("images/holiday/")
        """
        asker = self._asker(f"emptying of the trash {prefix}")
        versions = size = last = 0
        while True:
            response = await asker.ask(EMPTY_TRASH, EmptyTrash(prefix, asker.new_id(), last))
            last = response.last
            versions, size = versions + response.versions, size + response.size
            if not response.more:
                return EmptyTrashResponse(versions, size)

    async def repair(self) -> RepairResponse:
        """Report how many copies are missing, and how long their repair will take.

        >>> (await cluster.repair()).copies
        """
        return await self._asker("repair").ask(REPAIR, Repair())

    async def scrub(self, node: str = "") -> ScrubResponse:
        """Make `node`, by default every node, verify its blocks and replace corrupt ones.

        >>> await cluster.scrub("n2")
        """
        return await self._asker(f"scrub {node}").ask(SCRUB, Scrub(node))
