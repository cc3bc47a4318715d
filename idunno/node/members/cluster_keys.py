# The keys of the cluster that this node holds, and their
# changes while it runs.
#
# Rule 1: the leader sends the CA's key, over TLS, to a node that is going to vote. The node
#         responds only when the key is on its disk, with mode 0600.
# Rule 2: a new cluster key comes through the log. For a minute both the old and the new key open
#         datagrams. For the first half of it the old key still seals them, so that a node that gets
#         the new key late can read them meanwhile. The same holds for each key when several follow
#         soon after each other.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from idunno.base import tasks
from idunno.base.disk import Disk
from idunno.base.errors import IdunnoError, InvalidArgument, PermissionDenied
from idunno.coordinator.messages import CA_KEY, CaKey
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.node.directory.identity import Secrets
from idunno.wire.calls import Call, Empty, Registrar
from idunno.wire.certificates import is_key_of
from idunno.wire.sealed_datagrams import Opener, Sealer

log = logging.getLogger("idunno.node")

OPENS_S: Final = 60.0
SEALS_S: Final = 30.0
OLD_KEYS_MAX: Final = 8
"""How many old keys may still open datagrams. A datagram that no key opens costs an attempt with
each of them."""


class ClusterKeys:
    def __init__(self, held: Secrets, sealer: Sealer, opener: Opener, disk: Disk, registrar: Registrar) -> None:
        self.ca_key_pem = held.ca_key_pem
        self.ca_pem, self._key = held.ca_pem, held.cluster_key
        self._sealer, self._opener, self._disk = sealer, opener, disk
        self._timers: dict[asyncio.TimerHandle, None] = {}
        self._old: list[bytes] = []  # keys that still open, the newest first
        self._writing: asyncio.Task[None] | None = None
        self._written = held.cluster_key
        registrar.register(CA_KEY, self._take_ca_key)

    async def _take_ca_key(self, call: Call[CaKey]) -> Empty:
        if call.peer.node is None:
            raise PermissionDenied("only nodes may send the CA's key")
        if not is_key_of(self.ca_pem, call.request.key_pem):
            raise InvalidArgument("this is not the key of this cluster's CA")
        if call.request.key_pem != self.ca_key_pem:
            await self._disk.replace("ca.key", call.request.key_pem, mode=0o600)
            self.ca_key_pem = call.request.key_pem
        return Empty()

    def follow(self, roster: Roster) -> None:
        """Take the cluster's key from a changed roster, if it is a new one."""
        if roster.cluster_key == self._key:
            return
        old, self._key = self._key, roster.cluster_key
        self._old = [old, *(key for key in self._old if key != self._key)][:OLD_KEYS_MAX]
        self._opener.rekey([self._key, *self._old])
        self._later(SEALS_S, lambda key=self._key: self._sealer.rekey([key]))  # type: ignore[misc]
        self._later(OPENS_S, lambda: self._forget(old))
        log.info("cluster key renewed")
        if self._writing is None:
            self._writing = tasks.begin(self._write(), "cluster.key")

    def _later(self, after_s: float, work: Callable[[], None]) -> None:
        def carry_out() -> None:
            del self._timers[timer]
            work()

        timer = asyncio.get_running_loop().call_later(after_s, carry_out)
        self._timers[timer] = None

    def _forget(self, old: bytes) -> None:
        self._old = [key for key in self._old if key != old]
        self._opener.rekey([self._key, *self._old])

    async def _write(self) -> None:
        try:
            while self._written != self._key:
                key = self._key
                await self._disk.replace("cluster.key", key.hex().encode(), mode=0o600)
                self._written = key
        except IdunnoError as error:
            log.warning("cluster key not written", extra={"problem": str(error)})  # the key is still in the log
        finally:
            self._writing = None

    async def close(self) -> None:
        for timer in self._timers:
            timer.cancel()
        self._timers.clear()
        if self._writing is not None:
            await self._writing
