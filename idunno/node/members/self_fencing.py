# Takes a node out of service when it may no longer be trusted.
# It reports the reason in one line, with the next step.
#
# Rule 1: if the others find that a process has an old log, the process ends, and the next one
#         brings the log up to date (log_readmission.py). If the same node also runs elsewhere, the
#         process ends permanently.
# Rule 2: if a node's state machine diverges, the node no longer applies, votes or responds. It
#         stays up, because its blocks can be checked by their names. It does not restart with that
#         log.
# Rule 3: a node that left or was removed ends, and does not start again. Together with others like
#         it, it could take itself for a cluster.
from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from idunno.base.disk import Disk
from idunno.base.errors import Conflict, Corrupt, IdunnoError, NotFound
from idunno.base.ids import NodeId
from idunno.base.os_errors import exists
from idunno.base.tasks import Tasks
from idunno.node.directory.identity import BOOT_FILE
from idunno.sandbox.volumes.layout import FILES, RELEASED, VOLUMES

log = logging.getLogger("idunno.node")

QUARANTINE_PATH: Final = "log/quarantine"
LEFT_PATH: Final = "log/left"
"""This file exists once the node has left or was removed. It goes with the log when the directory
becomes another node's."""
LEFT_S: Final = 2.0
"""The limit for writing that file. The node ends even if its disk hangs."""
WHY_BYTES_MAX: Final = 4096
WRITE_AGAIN_S: Final = 1.0


def replacement_steps(name: str) -> str:
    return f"run `idunno remove {name}` on another node while this one is down, then join again with an empty directory"


def has_left(directory: Path) -> bool:
    """Whether the node of this directory knows that it is no longer a member."""
    return exists(directory / LEFT_PATH)


def left_message(name: str, cluster: str, directory: str | Path) -> str:
    """The last line that a node reports when it is no longer a member, with the next step."""
    volumes = Path(directory, VOLUMES)
    first = f"save the files in {volumes}, which may be newer than any copy; then " if _has_unmoved(volumes) else ""
    return (
        f"node {name} has left cluster {cluster[:8]} or was removed from it: {first}delete {directory}, "
        "or let it join again with its blocks: "
        f"`idunno join ADDRESS --token TOKEN --dir {directory} --adopt`"
    )


def _has_unmoved(volumes: Path) -> bool:
    marks = (files.with_name(RELEASED) for files in volumes.glob(f"*/{FILES}"))
    return not all(exists(mark) for mark in marks)


class SelfFencing:
    """`leader` is the one that this node knows, and `refuse` ends its part in the consensus. `fail`
    ends the process with an error; `end` ends it without one, and says whether another one must
    replace it."""

    def __init__(
        self,
        me: NodeId,
        name: str,
        cluster: str,
        boot: int,
        disk: Disk,
        *,
        leader: Callable[[], NodeId | None],
        refuse: Callable[[str], None],
        fail: Callable[[IdunnoError], None],
        end: Callable[[bool], None],
    ) -> None:
        self._me, self._name, self._cluster, self._boot, self._disk = me, name, cluster, boot, disk
        self._leader, self._refuse, self._fail, self._end = leader, refuse, fail, end
        self._tasks = Tasks()
        self._leaves = self._begins_again = False

    def is_copy(self, why: str) -> None:
        self._fail(
            Conflict(
                f"{why}: this data directory is a copy of node {self._name} ({self._me}), which is "
                "running elsewhere. To add this machine, use `idunno join` with an empty directory. "
                "To move the node here, stop the other and start this one again"
            )
        )

    def on_removed(self) -> None:
        """End this node, because the others no longer know it. A node that has a leader is still a
        member, and keeps running."""
        if self._leader() is None:
            directory = os.path.dirname(self._disk.local_path("log"))
            self._leave(Conflict(left_message(self._name, self._cluster, directory)))

    def has_left(self) -> None:
        """End this node, because the leader said that it has left. That is not an error."""
        self._leave(None)

    def _leave(self, error: IdunnoError | None) -> None:
        if not self._leaves:
            self._leaves = True
            self._tasks.begin(self._remember_leaving(error), "leave")

    async def _remember_leaving(self, error: IdunnoError | None) -> None:
        try:
            async with asyncio.timeout(LEFT_S):
                await self._disk.replace(LEFT_PATH, b"")
        except (IdunnoError, TimeoutError) as problem:  # the next start will find it out again
            log.warning("could not save that this node has left", extra={"problem": str(problem)})
        if error is not None:
            self._fail(error)
        else:
            self._end(False)

    def begin_again(self, boot: int) -> None:
        """End this process, and start one whose boot number is above its own and above `boot`."""
        if not self._begins_again:
            self._begins_again = True
            self._tasks.begin(self._begin_again(boot), "begin again")

    async def _begin_again(self, boot: int) -> None:
        if boot > self._boot:
            await self._save(BOOT_FILE, str(boot).encode(), "could not save the boot number", boot=boot)
        log.warning("the node restarts", extra={"node_id": self._me, "boot": self._boot})
        self._end(True)

    def differs(self, why: str) -> None:
        text = f"{why}; {replacement_steps(self._name)}"
        log.error("node is in quarantine", extra={"node_id": self._me, "problem": text})
        self._refuse(text)
        saving = self._save(QUARANTINE_PATH, text.encode()[:WHY_BYTES_MAX], "could not save the quarantine")
        self._tasks.begin(saving, "quarantine")

    async def _save(self, path: str, content: bytes, warning: str, **fields: object) -> None:
        """Write a file, again and again until the disk takes it."""
        while True:
            try:
                await self._disk.replace(path, content)
                return
            except IdunnoError as error:
                log.warning(warning, extra={**fields, "problem": str(error)})
                await asyncio.sleep(WRITE_AGAIN_S)

    async def stop(self) -> None:
        await self._tasks.end()

    async def check(self) -> None:
        """Call this at the start. Raises Corrupt if this node was put in quarantine."""
        try:
            why = await self._disk.read_all(QUARANTINE_PATH, bytes_max=WHY_BYTES_MAX)
        except NotFound:
            return
        raise Corrupt(why.decode(errors="replace"))
