"""Sends events to a target, and stores its outbox."""

from __future__ import annotations

import logging
from typing import Final

import msgspec

from idunno.base.times import iso_time
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.state_machine.schema.secret_commands import SetOutbox
from idunno.coordinator.state_machine.state.secrets import CLUSTER, SecretRecord
from idunno.features.notify.core.messages import message
from idunno.features.notify.core.outbox import Event, Outbox, outbox_of
from idunno.features.notify.service import process
from idunno.features.secrets.core.sealing import unseal
from idunno.features.secrets.service.key_ring import KeyRing
from idunno.wire.calls import Actor, Role

log = logging.getLogger("idunno.node")

HEARTBEAT: Final = "heartbeat:"
"""Begins the name of a target that gets requests without a message."""
STORE_S: Final = 10.0
"""Enough for an election."""


class Delivery:
    """This node's access to the targets. Nothing else decrypts their URLs."""

    def __init__(self, cluster_id: str, node_name: str, cluster: Coordinator, keys: KeyRing) -> None:
        self._cluster_id, self._node_name, self._cluster, self._keys = cluster_id, node_name, cluster, keys

    def now(self) -> str:
        return iso_time(self._cluster.now_ms())

    async def send(self, target: SecretRecord, *events: Event, dropped: int = 0) -> str:
        """Returns the error, or ""."""
        if (key := await self._keys.key_of(target.sealed)) is None:
            return "no reachable node has the key of the URL: remove the target, and add it again"
        url = unseal(key, CLUSTER, "url", target.sealed)["url"]
        body = message(self._cluster_id, self._node_name, events, dropped, len(outbox_of(target).open))
        if error := await process.deliver(url, None if target.name.startswith(HEARTBEAT) else body):
            log.warning("notification not delivered", extra={"target": target.name, "error": error})
        return error

    async def store(self, target: SecretRecord, outbox: Outbox) -> bool:
        """False: the target has changed meanwhile."""
        command = SetOutbox(target.name, target.serial, msgspec.json.encode(outbox))
        done, _ = await self._cluster.propose(command, actor=Actor(self._cluster.me, Role.NODE), timeout_s=STORE_S)
        return bool(done.changed)
