"""Remembers what has failed at this node's gateway, which forgets it when it restarts.

Rule 1: a failure that is no longer listed is in doubt until the gateway has answered its route,
        another version serves, or QUIET_S have passed.
Rule 2: a doubt only holds back the all-clear. As a problem it would block an upgrade.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.features.health.core import PER_KIND_MAX
from idunno.gateway.inference.core.health import QUIET_S, FailingVersion
from idunno.gateway.inference.core.stats import Counts
from idunno.node.system.context import NodeContext

log = logging.getLogger("idunno.node")

FILE: Final = "failing.json"


class Doubts:
    """The failures that are not known to be over. `counts` asks the gateway for its statistics."""

    def __init__(self, node: NodeContext, counts: Callable[[], Awaitable[list[Counts]]]) -> None:
        self._node, self._counts = node, counts
        self._listed_s: dict[FailingVersion, float] = {}  # when each was last listed
        self._saved: set[FailingVersion] | None = None  # None: the file has not been read yet

    def models(self) -> set[str]:
        return {failure.model for failure in self._listed_s}

    async def update(self, listed: list[FailingVersion], now_s: float) -> None:
        """`listed`: what fails at the gateway now."""
        if self._saved is None:
            self._saved = await self._read()
            self._listed_s = dict.fromkeys(self._saved, now_s)
        for failure in listed:
            if failure in self._listed_s or len(self._listed_s) < PER_KIND_MAX:
                self._listed_s[failure] = now_s
        if unlisted := self._listed_s.keys() - listed:
            counts = {one.model: one for one in await self._counts()}
            for failure in unlisted:
                pinned = self._node.machine.pinned_versions(failure.model)
                if now_s >= self._listed_s[failure] + QUIET_S or _is_over(failure, counts.get(failure.model), pinned):
                    del self._listed_s[failure]
        if self._listed_s.keys() != self._saved:
            await self._save()

    async def _read(self) -> set[FailingVersion]:
        try:
            content = await self._node.disk.read_all(FILE, bytes_max=1 << 20)
            return msgspec.json.decode(content, type=set[FailingVersion])
        except (IdunnoError, ValueError) as error:  # there is no file until a model has failed
            log.debug("no saved failures", extra={"reason": str(error)})
            return set()

    async def _save(self) -> None:
        self._saved = set(self._listed_s)
        try:
            await self._node.disk.replace(FILE, msgspec.json.encode(list(self._listed_s)), mode=0o600)
        except IdunnoError as error:
            log.warning("failing models not saved", extra={"reason": str(error)})


def _is_over(failure: FailingVersion, counts: Counts | None, pinned: list[int]) -> bool:
    """`pinned`: the versions beside the serving one. The counts do not tell them apart."""
    if counts is None:  # the gateway may not know the model yet
        return False
    if failure.version not in (counts.version, *pinned):
        return True
    successes = counts.stats.answered
    for one in counts.routes:
        is_other = bool(failure.route) and f"{one.method} {one.route}" != failure.route
        successes -= one.requests - one.errors if is_other else one.rejected
    return successes > 0
