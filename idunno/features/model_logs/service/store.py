"""A node's logs of its models: in memory and, with `keep_logs`, in files.

Rule 1: files are written and deleted only once the node has caught up. Before that, its state
        machine may lack a model, or have a setting that is gone.
Rule 2: nothing waits for the disk but readers. Lines that it cannot take stay in memory, and the
        model's log says so.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from idunno.base.disk import Disk
from idunno.base.errors import CATCHING_UP, DiskFailed, IdunnoError, NotReady
from idunno.base.tasks import is_set_within
from idunno.features.model_logs.api import NO_PROCESS
from idunno.features.model_logs.core.buffers import MODEL_BYTES_MAX, Buffers
from idunno.features.model_logs.core.errors import Error, Kind
from idunno.features.model_logs.core.finder import ErrorFinder, with_hints
from idunno.features.model_logs.core.lines import Line, Ring, Source
from idunno.features.model_logs.core.responses import NodeLines, node_digest, node_page
from idunno.features.model_logs.service.files import LogFiles
from idunno.sdfs.core.block_id import Offload

log = logging.getLogger("idunno.node")

WRITE_S: Final = 0.5
ERRORS_S: Final = 5.0
"""The least time between two writes of a model's errors, each of which replaces a file."""
RETRY_S: Final = 10.0
UNWRITTEN_BYTES_MAX: Final = 2 * 1024 * 1024
"""Of one model. It also limits how fast a model wears the disk."""
READ_S: Final = 2.0


class Policy(NamedTuple):
    """What the state machine says about the log of a deployed model."""

    first_version: int  # earlier ones may be a former owner's
    is_kept: bool


@dataclass(slots=True)
class _Backlog:
    """What a model's files lack."""

    lines: Ring = field(default_factory=lambda: Ring(UNWRITTEN_BYTES_MAX))
    has_errors: bool = True
    errors_due_s: float = 0.0


class LogStore:
    """The logs of all models on a node. `policy_of` returns None for one that is not deployed."""

    def __init__(
        self, disk: Disk, offload: Offload, wall_ms: Callable[[], int], policy_of: Callable[[str], Policy | None]
    ) -> None:
        self._disk, self._offload, self._wall_ms, self._policy_of = disk, offload, wall_ms, policy_of
        self._buffers, self._files = Buffers(), LogFiles(disk, offload)
        self._backlogs: dict[str, _Backlog] = {}  # of the models whose logs are kept
        self._due: dict[str, None] = {}  # the models whose files may need a change, in order
        self._retry_s: dict[str, float] = {}  # of the models whose last change has failed
        self._has_work, self._is_loaded, self._writing = asyncio.Event(), asyncio.Event(), asyncio.Lock()
        self.caught_up = asyncio.Event()

    def writer(self, model: str, version: int, process: int) -> Callable[[list[str]], None]:
        """The function that takes a process's lines."""
        source, finder = Source(version, process), ErrorFinder()

        def write(texts: list[str]) -> None:
            lines = self._buffers.stamp(source, with_hints(texts), self._wall_ms())
            self._add(model, lines, finder.read(lines))

        return write

    def add_request(self, model: str, version: int, text: str, kind: Kind) -> None:
        lines = self._buffers.stamp(Source(version, NO_PROCESS), [text], self._wall_ms())
        self._add(model, lines, [Error(lines[0].at_us, "request", kind, lines)])

    def forget(self, model: str) -> None:
        """Drop what is in memory of an undeployed model."""
        self._buffers.forget(model)

    def review(self, model: str) -> None:
        """Bring the model's files in line with its policy and its lines soon."""
        policy = self._policy_of(model)
        if policy is None or not policy.is_kept:
            if self._backlogs.pop(model, None) is None and model not in self._files:
                return
        elif model not in self._backlogs:
            self._backlogs[model] = _Backlog()
            self._backlogs[model].lines.extend(self._buffers.ring(model).lines)
        self._due[model] = None
        self._has_work.set()

    async def read(self, model: str, after_us: int, page_bytes: int) -> NodeLines:
        """A page of that size, or a digest if it is 0. Raises NotReady."""
        if not await is_set_within(self._is_loaded, READ_S):
            raise NotReady(CATCHING_UP)
        ring = self._buffers.ring(model)
        lines: list[Line] = []
        if model in self._files and not (ring.lines and ring.lines[0].at_us <= after_us):
            lines = await self._stored_lines(model, after_us, page_bytes)
        truncated = ring.dropped_us > after_us
        if lines:
            truncated = self._files.is_full(model) and self._files.first_us(model) > after_us
        lines += self._buffers.ring(model).lines
        errors = self._buffers.errors(model)
        if page_bytes:
            return await self._offload(partial(node_page, lines, errors, after_us, page_bytes, truncated=truncated))
        return await self._offload(partial(node_digest, lines, errors, after_us, truncated=truncated))

    async def run(self) -> None:
        """Maintain the files, until it is cancelled."""
        await self.caught_up.wait()
        await self._load()
        while True:
            await self._has_work.wait()
            self._has_work.clear()
            await self._write_all(asyncio.get_running_loop().time())
            await asyncio.sleep(WRITE_S)

    async def flush(self) -> None:
        """Write all that the files lack, before a stop."""
        if self._is_loaded.is_set():
            async with self._writing:  # also waits for a write that has begun
                for model in list(self._due):
                    await self._try_to_write(model, math.inf)

    def _add(self, model: str, lines: list[Line], errors: list[Error]) -> None:
        self._buffers.add_lines(model, lines)
        self._buffers.add_errors(model, errors)
        if (backlog := self._backlogs.get(model)) is not None:
            backlog.lines.extend(lines)
            backlog.has_errors |= bool(errors)
            self._due[model] = None
            self._has_work.set()

    async def _stored_lines(self, model: str, after_us: int, page_bytes: int) -> list[Line]:
        """Those in the files, and on their way there."""
        try:
            async with asyncio.timeout(READ_S), self._writing:
                lines = await self._files.lines(model, after_us, page_bytes or MODEL_BYTES_MAX, newest=not page_bytes)
        except (IdunnoError, TimeoutError) as error:
            self._report(model, "read", str(error) or "the disk is too slow")
            return []
        return [*lines, *self._backlogs.get(model, _Backlog()).lines.lines]

    async def _load(self) -> None:
        """Find the files of earlier runs, and take their errors into memory."""
        try:
            await self._files.scan()
        except IdunnoError as error:
            log.warning("kept logs of models not found", extra={"error": str(error)})
        for model in self._files.models():
            self.review(model)
            try:
                await self._remove_unwanted(model)
                self._buffers.add_errors(model, await self._files.errors(model))
                newest = await self._files.lines(model, 0, 0, newest=True)
            except IdunnoError as error:
                self._report(model, "read", str(error))
            else:  # the clock may have gone back
                self._buffers.last_us = max([self._buffers.last_us, *(line.at_us for line in newest)])
        self._is_loaded.set()

    async def _write_all(self, now_s: float) -> None:
        for model in list(self._due):
            if now_s >= self._retry_s.get(model, 0.0):
                async with self._writing:
                    await self._try_to_write(model, now_s)
        if self._due:
            self._has_work.set()

    async def _try_to_write(self, model: str, now_s: float) -> None:
        self._due.pop(model, None)
        try:
            await self._remove_unwanted(model)
            await self._write(model, now_s)
        except IdunnoError as error:
            if model not in self._retry_s:
                self._report(model, "write", str(error))
            self._retry_s[model] = now_s + RETRY_S
            self._due[model] = None
        else:
            self._retry_s.pop(model, None)

    async def _remove_unwanted(self, model: str) -> None:
        policy = self._policy_of(model)
        if policy is not None and policy.is_kept:
            await self._files.remove(model, before_version=policy.first_version)
        else:
            await self._files.remove(model)

    async def _write(self, model: str, now_s: float) -> None:
        policy, backlog = self._policy_of(model), self._backlogs.get(model)
        if policy is None or backlog is None:
            return
        if (await self._disk.space()).is_cramped:
            raise DiskFailed("the disk is nearly full")
        unwritten, backlog.lines = backlog.lines, Ring(UNWRITTEN_BYTES_MAX)
        if lines := [line for line in _with_gap(unwritten) if line.source.version >= policy.first_version]:
            try:
                await self._files.append(model, lines)
            except IdunnoError:
                unwritten.extend(backlog.lines.lines)
                backlog.lines = unwritten
                raise
        if backlog.has_errors and now_s < backlog.errors_due_s:
            self._due[model] = None
        elif backlog.has_errors:
            await self._write_errors(model, policy, backlog, now_s)

    async def _write_errors(self, model: str, policy: Policy, backlog: _Backlog, now_s: float) -> None:
        backlog.has_errors = False
        if errors := [error for error in self._buffers.errors(model) if error.version >= policy.first_version]:
            backlog.errors_due_s = now_s + ERRORS_S
            try:
                await self._files.replace_errors(model, errors)
            except IdunnoError:
                backlog.has_errors = True
                raise

    def _report(self, model: str, action: str, reason: str) -> None:
        log.warning("files of a model's log fail", extra={"model": model, "action": action, "error": reason})
        if (policy := self._policy_of(model)) is not None:
            write = self.writer(model, policy.first_version, NO_PROCESS)
            write([f"idunno cannot {action} the files of this log: {reason}"])


def _with_gap(unwritten: Ring) -> Iterable[Line]:
    """Its lines, after a mark for those that it has dropped."""
    if not unwritten.dropped_us:
        return unwritten.lines
    source = Source(unwritten.lines[0].source.version, NO_PROCESS)
    mark = Line(unwritten.dropped_us, source, b"idunno has left out lines here, which it could not write in time")
    return [mark, *unwritten.lines]
