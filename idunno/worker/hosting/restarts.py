# Gives a version's processes their secrets, and replaces them in turn when those have changed
# or a user asks for it.
#
# Rule 1: A process ends only after its replacement has loaded, unless there is no memory for both.
# Rule 2: If the model does not load with new values, its processes stay, and further ones get the
#         last values that worked. The new ones are tried again with backoff: a database may learn
#         of a password after the cluster does.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from idunno.base import tasks
from idunno.base.errors import IdunnoError, ModelFailed
from idunno.worker.core.model_memory import Key
from idunno.worker.hosting.runner import Runner

log = logging.getLogger("idunno.worker")

RETRY_FIRST_S: Final = 10.0
RETRY_MAX_S: Final = 600.0


@dataclass(frozen=True, slots=True)
class Secrets:
    revision: object = None
    values: Mapping[str, str] = field(default_factory=dict, repr=False)


class SecretSource:
    """The default: no version has secrets."""

    def revision(self, key: Key) -> object:
        """Changes when the version's processes must restart. None: they need not."""
        return None

    async def read(self, key: Key) -> Secrets:
        """Raises ModelFailed if a key is missing, and PermissionDenied if a right is."""
        return Secrets()


class Restarts:
    """`replace` puts a new process in the place of one."""

    def __init__(self, key: Key, source: SecretSource, replace: Callable[[Runner], Awaitable[None]]) -> None:
        self._key, self._source, self._replace = key, source, replace
        self._working = Secrets()
        self._revisions: dict[Runner, object] = {}
        self._failure: tuple[object, str] = None, ""  # a revision, and why it did not load
        self._changed, self._turn = asyncio.Event(), asyncio.Lock()
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False

    @property
    def is_replacing(self) -> bool:
        return self._turn.locked()

    @property
    def error(self) -> str:
        """Why the model does not load with the current values; "" if that is not known."""
        revision, error = self._failure
        return error if revision == self._source.revision(self._key) else ""

    @property
    def is_pending(self) -> bool:
        return self.is_replacing or self._outdated() is not None

    async def prepare(self) -> None:
        """Read the secrets at the set-up, which may load nothing. Raises as SecretSource does."""
        self._working = await self._source.read(self._key)

    async def load(self, load: Callable[[Mapping[str, str]], Awaitable[Runner]], *, may_fall_back: bool) -> Runner:
        """A process that `load` has started with the secrets."""
        revision = self._source.revision(self._key)
        try:
            secrets = await self._source.read(self._key)
            runner = await load(secrets.values)
            self._working, self._failure = secrets, (None, "")
        except ModelFailed as error:
            if not may_fall_back or revision in (None, self._working.revision):
                raise
            secrets, self._failure = self._working, (revision, str(error))
            runner = await load(secrets.values)
        self._revisions[runner] = secrets.revision
        self.check()
        return runner

    def forget(self, runner: Runner) -> None:
        self._revisions.pop(runner, None)

    def check(self) -> None:
        """Call this when the revision may have changed."""
        if not self.error:
            self._changed.set()
        if not self._is_closed and (self._task is None or self._task.done()) and self._outdated() is not None:
            self._task = tasks.begin(self._replace_all(), f"restart model {self._key[0]}")

    async def replace_now(self) -> None:
        """Replace each process once. Raises ModelFailed at the first that fails."""
        async with self._turn:
            for old in list(self._revisions):
                try:
                    await self._replace(old)
                except IdunnoError as error:
                    raise ModelFailed(f"{error}; the old processes keep serving" if old.alive else str(error)) from None

    async def close(self) -> None:
        self._is_closed = True
        await tasks.end(self._task)

    def _outdated(self) -> Runner | None:
        revision = self._source.revision(self._key)
        return next((one for one, its in self._revisions.items() if one.alive and revision not in (None, its)), None)

    async def _replace_all(self) -> None:
        pause_s = RETRY_FIRST_S
        while (old := self._outdated()) is not None:
            revision = self._source.revision(self._key)
            try:
                async with self._turn:
                    await self._replace(old)
            except IdunnoError as error:
                self._failure = revision, str(error)
            if self.error:
                log.warning("model not restarted with new secrets", extra={"model": self._key[0]})
                self._changed.clear()
                has_changed = await tasks.is_set_within(self._changed, pause_s)
                pause_s = RETRY_FIRST_S if has_changed else min(2 * pause_s, RETRY_MAX_S)
