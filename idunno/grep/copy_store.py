# The copies that this node keeps of other nodes' logs.
#
# Rule 1: a copy is two files of about FILE_BYTES_MAX, and there are at most COPIES_MAX copies. For
#         a new one the copy of a living node goes first, because that node has its own log.
# Rule 2: lines that come twice are written once. Where lines were skipped, a line says so.
# Rule 3: copies are not synced. They are for the death of the other machine, not of this one.
# Rule 4: a node that is short of space takes no lines.
from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from idunno.base.disk import Disk, opened
from idunno.base.errors import Exhausted, NotFound, PermissionDenied
from idunno.base.ids import NodeId, check_label
from idunno.grep.engine import time_of
from idunno.grep.messages import KEEP_LINES, LIST_COPIES, Copies, KeepLines, ListCopies, LogCopy
from idunno.membership.core.messages import MemberView
from idunno.wire.calls import Call, Empty, Registrar

COPIES_DIRECTORY: Final = "log-copies"
FILE_BYTES_MAX: Final = 2 * 1024 * 1024
"""About 10,000 lines."""
COPIES_MAX: Final = 16
"""A node usually holds two. The others are of dead nodes, and of earlier ring neighbours."""
KEPT_S: Final = 7 * 86_400
"""A copy that got no line for this long is no longer searched."""
LAST_LINE_BYTES: Final = 128 * 1024

_MISSING: Final = b'{"level": "warning", "text": "lines are missing in this copy", "missing": %d}\n'
_FILE: Final = re.compile(r"([0-9a-f]{16})\.(.+)\.jsonl(\.1)?")


def copy_file(node: NodeId, name: str) -> str:
    """The name of a copy's newer file."""
    return f"{node}.{name}.jsonl"


@dataclass(slots=True)
class _Copy:
    name: str
    written_s: float = 0.0
    size: int = 0  # of both files
    run: int = -1
    end: int = 0  # the number of the next line of that run


class CopyStore:
    """Registers the calls by which nodes send lines, and ask which copies are here."""

    def __init__(
        self, registrar: Registrar, disk: Disk, members: Callable[[], list[MemberView]], now_ms: Callable[[], int]
    ) -> None:
        self._disk, self._members, self._now_ms = disk, members, now_ms
        self._copies: dict[NodeId, _Copy] | None = None
        self._lock = asyncio.Lock()
        registrar.register(KEEP_LINES, self._keep)
        registrar.register(LIST_COPIES, self._list)

    async def _keep(self, call: Call[KeepLines]) -> Empty:
        request, node = call.request, call.peer.node
        if node is None:
            raise PermissionDenied("only nodes send their logs")
        check_label("node", request.name)
        if (await self._disk.space()).is_cramped:
            raise Exhausted("this node is short of space, and keeps no more copies of logs")
        async with self._lock:
            copies = await self._loaded()
            if node in copies and copies[node].name != request.name:
                await self._drop(copies, node)
            if node not in copies:
                await self._make_room(copies)
            copy = copies.setdefault(node, _Copy(request.name))
            lines = bytes(call.body).splitlines(keepends=True)
            known = copy.end - request.first if copy.run == request.run else 0
            if new := lines[known:] if known >= 0 else [_MISSING % -known, *lines]:
                await self._append(node, copy, b"".join(new))
                copy.run, copy.end = request.run, request.first + len(lines)
        return Empty()

    async def _append(self, node: NodeId, copy: _Copy, lines: bytes) -> None:
        path = _path(node, copy)
        async with opened(self._disk, path, create=True) as file:
            size = await file.size()
            await file.write(size, [lines])
        copy.written_s, copy.size = self._now_ms() / 1000, copy.size + len(lines)
        if size + len(lines) >= FILE_BYTES_MAX:
            await self._disk.rename(path, f"{path}.1")
            copy.size = size + len(lines)

    async def _make_room(self, copies: dict[NodeId, _Copy]) -> None:
        await self._disk.make_directory(COPIES_DIRECTORY)
        for node in [node for node, copy in copies.items() if self._is_old(copy)]:
            await self._drop(copies, node)
        living = {member.node for member in self._members() if member.is_alive}
        while len(copies) >= COPIES_MAX:
            await self._drop(copies, min(copies, key=lambda node: (node not in living, copies[node].written_s)))

    async def _drop(self, copies: dict[NodeId, _Copy], node: NodeId) -> None:
        for suffix in (".1", ""):
            with contextlib.suppress(NotFound):
                await self._disk.remove(_path(node, copies[node]) + suffix)
        del copies[node]

    def _is_old(self, copy: _Copy) -> bool:
        return self._now_ms() / 1000 - copy.written_s > KEPT_S

    async def _loaded(self) -> dict[NodeId, _Copy]:
        if self._copies is None:
            copies: dict[NodeId, _Copy] = {}
            for entry in await self._disk.list(COPIES_DIRECTORY):
                if match := _FILE.fullmatch(entry.name):
                    copy = copies.setdefault(NodeId(match[1]), _Copy(match[2]))
                    copy.written_s, copy.size = max(copy.written_s, entry.modified_s), copy.size + entry.size
            self._copies = copies
        return self._copies

    async def _list(self, call: Call[ListCopies]) -> Copies:
        responded = set(call.request.besides)
        async with self._lock:
            copies = await self._loaded()
            return Copies(
                [
                    LogCopy(node, copy.name, await self._last_time(_path(node, copy)), copy.size)
                    for node, copy in copies.items()
                    if node not in responded and not self._is_old(copy)
                ]
            )

    async def _last_time(self, path: str) -> str:
        for suffix in ("", ".1"):
            try:
                async with opened(self._disk, path + suffix) as file:
                    end = await file.read(max(0, await file.size() - LAST_LINE_BYTES), LAST_LINE_BYTES)
            except NotFound:
                continue
            if time := next(filter(None, map(time_of, reversed(end.splitlines()))), ""):
                return time
        return ""


def _path(node: NodeId, copy: _Copy) -> str:
    return f"{COPIES_DIRECTORY}/{copy_file(node, copy.name)}"
