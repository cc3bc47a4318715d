# The files of tracked models (docs/internals/decisions/0040-accuracy-and-canaries.md).
#
# Rule 1: states and sheets change by compare-and-swap, so any node may write them.
# Rule 2: a writer of a sheet looks at the state afterwards, and expiry reads sheets after it has
#         closed them. So a label is either reported as expired, or ends up in the sums.
# Rule 3: sheets are decoded off the loop.
from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import Final
from weakref import WeakValueDictionary

import msgspec
from msgspec.structs import replace

from idunno.base.errors import Conflict, NotFound
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.schema.names import ACCURACY, tracking_name
from idunno.features.accuracy.core import sheets
from idunno.features.accuracy.core.sheets import JOBS, REQUESTS, Errors, SheetSums, State, Sums, time_of
from idunno.features.accuracy.core.subjects import find_application
from idunno.sdfs.client.file_client import FileClient
from idunno.sdfs.core.block_id import Offload
from idunno.worker.storage import stored_files

READ_S: Final = 10.0
ATTEMPTS: Final = 20
PAUSE_S: Final = 0.02
"""After a lost compare-and-swap, times the attempts so far."""
READS_AT_ONCE: Final = 8
PREDICTIONS: Final = "predictions"
"""The folder of segments. Those of sheets are REQUESTS and JOBS."""


def folder(model: str, state: State, kind: str) -> str:
    return f"{ACCURACY}{model}/{state.epoch}/{kind}/"


class Store:
    """All coroutines raise IdunnoError."""

    def __init__(self, log: Log, files: FileClient, offload: Offload, rng: random.Random) -> None:
        self._log, self._files, self._offload, self._rng = log, files, offload, rng
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._sums: dict[str, dict[str, tuple[int, list[Sums]]]] = {}  # by folder and name, with the version

    def models(self) -> list[str]:
        """Those that have any file."""
        found, namespace = list[str](), self._log.machine.namespace
        while names := namespace.names(ACCURACY, f"{ACCURACY}{found[-1]}/\U0010ffff" if found else "", 1)[0]:
            found.append(names[0].split("/")[2])
        return found

    def sizes(self, below: str) -> dict[str, int]:
        namespace = self._log.machine.namespace
        return {name: found.size for name in namespace.below(below) if (found := namespace.find(name)) is not None}

    def rollout_ms(self, model: str) -> int:
        """When its canary or shadow was deployed; 0: it has none."""
        registry = self._log.machine.registry
        record = (rollout := registry.rollout(model)) and registry.version(model, rollout.version)
        return record.created_ms if record else 0

    def application_owner(self, model: str) -> str:
        application = find_application(self._log.machine, model)
        return "" if application is None else application.owner

    async def read(self, name: str) -> tuple[bytes, int]:
        """The newest content and its version, which is 0 if there is none."""
        try:
            return await stored_files.read(self._files, name)
        except NotFound:
            return b"", 0

    async def write(self, name: str, content: bytes) -> None:
        await stored_files.write(self._files, name, content)

    async def delete(self, name: str) -> None:
        with suppress(NotFound):  # by another node, or by an earlier attempt
            await self._files.delete(name)

    async def state(self, model: str) -> State | None:
        """This node's state machine is up to date afterwards."""
        return _state_of((await self.read(tracking_name(model)))[0])

    async def change_state(self, model: str, change: Callable[[State | None], State | None]) -> State | None:
        """`change` may be called several times, and returns None to change nothing."""

        async def changed(content: bytes) -> bytes:
            new = change(_state_of(content))
            return content if new is None else msgspec.json.encode(new)

        return _state_of(await self._change(tracking_name(model), changed))

    async def score(
        self,
        model: str,
        state: State,
        source: str,
        sheet: str,
        errors: Errors,
        unanswered: Mapping[int, list[int]] | None = None,
    ) -> bool:
        """Returns False if the sheet is closed."""

        def is_open(now: State | None) -> bool:
            return now is not None and now.epoch == state.epoch and time_of(sheet) > now.expired[source].closed_ms

        if not is_open(state):
            return False
        await self._change(
            folder(model, state, source) + sheet,
            lambda content: self._offload(partial(sheets.with_errors, content, errors, time_of(sheet), unanswered)),
        )
        return is_open(await self.state(model))

    async def sums(self, model: str) -> tuple[State, list[Sums], list[Sums]] | None:
        """The state, and the sums for `Accuracy.days` and `online`. None: it is not tracked."""
        state = await self.state(model)
        while state is not None:
            requests, jobs = [await self._of_sheets(model, state, source) for source in (REQUESTS, JOBS)]
            before, state = state, await self.state(model)
            if state == before:  # otherwise sheets may have been folded and deleted meanwhile
                old, old_jobs = before.expired[REQUESTS], before.expired[JOBS]
                every = sheets.since(0, old, requests) + sheets.since(0, old_jobs, jobs)
                return before, every, sheets.since(self.rollout_ms(model), old, requests)
        return None

    async def expire(self, model: str, now_ms: int) -> None:
        """Fold and delete what is too old or too much, and delete what belongs to no state."""
        names = list(self.sizes(f"{ACCURACY}{model}/"))  # first, since a new epoch may begin at any time
        state = await self.state(model)
        for source in (REQUESTS, JOBS):
            state = state and await self._fold(model, state, source, now_ms)
        kept_after: dict[str, int] = {}
        if state is not None:
            kept_after = {folder(model, state, source): one.folded_ms for source, one in state.expired.items()}
            kept_after[folder(model, state, PREDICTIONS)] = state.expired[REQUESTS].closed_ms
        for name in names:
            after_ms = kept_after.get(name.rpartition("/")[0] + "/")
            if name != tracking_name(model) and (after_ms is None or time_of(name) <= after_ms):
                await self.delete(name)

    def forget(self, model: str) -> None:
        self._sums = {name: sums for name, sums in self._sums.items() if not name.startswith(f"{ACCURACY}{model}/")}

    async def _fold(self, model: str, state: State, source: str, now_ms: int) -> State | None:
        sizes = self.sizes(folder(model, state, source))
        if source == REQUESTS:
            sizes |= self.sizes(folder(model, state, PREDICTIONS))
        before = state.expired[source]
        closed = replace(before, closed_ms=max(before.closed_ms, sheets.due_ms(sizes, state.tracking, now_ms)))
        if closed.closed_ms == closed.folded_ms:
            return state
        closing = state.with_expired(source, closed)
        if (now := await self.change_state(model, lambda now: closing if now == state else None)) != closing:
            return now
        await self._log.read(READ_S)
        found = await self._of_sheets(model, closing, source)
        due = [one for name, sums in found.items() if time_of(name) <= closed.closed_ms for one in sums]
        done = closing.with_expired(source, sheets.folded(closed, due))
        return await self.change_state(model, lambda now: done if now == closing else None)

    async def _of_sheets(self, model: str, state: State, source: str) -> dict[str, list[Sums]]:
        """The sums of each sheet that is not folded."""
        below, namespace = folder(model, state, source), self._log.machine.namespace
        versions = {
            name: found.version
            for name in namespace.below(below)
            if time_of(name) > state.expired[source].folded_ms and (found := namespace.find(name)) is not None
        }
        known = self._sums[below] = {name: one for name, one in self._sums.get(below, {}).items() if name in versions}

        async def fetch(name: str) -> None:
            content, version = await self.read(name)
            decode = partial(msgspec.msgpack.decode, content, type=SheetSums)
            known[name] = version, (await self._offload(decode)).sums if content else []

        stale = [name for name, version in versions.items() if name not in known or known[name][0] < version]
        for part in batched(stale, READS_AT_ONCE, strict=False):
            await asyncio.gather(*map(fetch, part))
        return {name: known[name][1] for name in versions}

    async def _change(self, name: str, change: Callable[[bytes], Awaitable[bytes]]) -> bytes:
        """Returns the new content."""
        async with self._locks.setdefault(name, asyncio.Lock()):  # so that only nodes compete
            for attempt in range(ATTEMPTS):
                content, version = await self.read(name)
                with suppress(Conflict):
                    if (new := await change(content)) != content:
                        await stored_files.write(self._files, name, new, if_version=version)
                    return new
                await asyncio.sleep(self._rng.uniform(0, PAUSE_S * (attempt + 1)))
        raise Conflict("too many clients send labels for the same requests at once: try again, with larger batches")


def _state_of(content: bytes) -> State | None:
    return msgspec.json.decode(content, type=State) if content else None
