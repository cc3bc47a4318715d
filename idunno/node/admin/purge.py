# `idunno down --purge`: counts and deletes what `up` made.
from __future__ import annotations

import asyncio
import contextlib
import os
import time
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.node.admin.readiness import NodeView, view_of
from idunno.node.admin.up_directory import (
    RESTARTER_FILE,
    UNFINISHED_FILE,
    check_cluster,
    empty_directory,
    existing_nodes,
    half_made,
)
from idunno.node.directory.holder import find_holder
from idunno.node.directory.identity import UP_FILE
from idunno.node.run import run_async
from idunno.sandbox.containers.podman import FOLDER as CONTAINERS

COUNT_S: Final = 1.0
"""The time for adding up what a purge would delete. The user is waiting for the confirmation
prompt."""


class Content(msgspec.Struct, frozen=True):
    """What a purge would delete."""

    nodes: int
    files: int | None
    """The number of files in the cluster, as a running node reports it; None when no node
    responds."""
    bytes: int
    """Without the replicated logs."""
    log_bytes: int
    """Each log reserves some 70 MB, also while it is empty."""
    whole: bool
    """Whether everything was counted within COUNT_S. Only root can count unpacked images."""


def content(directory: Path) -> Content:
    """Count what a purge of `directory` would delete. Raises InvalidArgument."""
    directory = directory.absolute()
    check_cluster(directory)
    nodes = existing_nodes(directory)
    end_s = time.monotonic() + COUNT_S
    size = log_size = 0
    logs = {node / "log" for node in nodes}
    for path in (path for node in nodes for path in node.rglob("*")):
        with contextlib.suppress(OSError):  # it is being removed or replaced, or is a container's
            if path.parent in logs:
                log_size += path.lstat().st_blocks * 512
            else:
                size += path.lstat().st_blocks * 512
        if time.monotonic() > end_s:
            return Content(len(nodes), _files(nodes), size, log_size, whole=False)
    is_readable = all(os.access(path, os.R_OK) for node in nodes for path in node.glob(f"{CONTAINERS}/*"))
    return Content(len(nodes), _files(nodes), size, log_size, whole=is_readable)


def _files(nodes: list[Path]) -> int | None:
    async def ask() -> list[NodeView | IdunnoError]:
        return await asyncio.gather(*(view_of(node) for node in nodes if find_holder(node) is not None))

    counts = [
        response.status.files
        for response in run_async(ask())
        if isinstance(response, NodeView) and response.status.scheduler
    ]
    return max(counts, default=None)


def delete_cluster(directory: Path) -> None:
    """Delete only what `up` made, because `up` accepts any directory, even a user's home.

    The files that mark this as a cluster go last.
    """
    begun = [directory / name for name in sorted(half_made(directory))]  # by an `up` that was interrupted
    for node in dict.fromkeys([*existing_nodes(directory), *begun]):
        empty_directory(node)
        with contextlib.suppress(OSError):  # a mount point cannot be removed, only emptied
            node.rmdir()
    for name in (RESTARTER_FILE, UNFINISHED_FILE, UP_FILE):
        (directory / name).unlink(missing_ok=True)
    with contextlib.suppress(OSError):  # it holds something else, or is mounted
        directory.rmdir()
