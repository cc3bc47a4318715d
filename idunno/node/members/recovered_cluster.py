# The signed record that a cluster was recovered as another one, and how a node of the old cluster
# learns of it.
#
# Rule 1: the record is signed with the old cluster's CA key. An unsigned one is ignored, because
#         any machine may respond to a Hello.
# Rule 2: only a node without a leader ends because of a recovery. A mistaken recovery must not stop
#         a majority that works.
# Rule 3: this node believes that it is no longer a member only if a member says so. That member is
#         known by its certificate, and has looked this node up in a roster that a majority
#         confirmed. A node that is behind, cut off or not a member itself cannot say that.
# Rule 4: a peer is asked only after its certificate turned out not to be of our CA, or after it did
#         not know ours, and at most once in ASK_S.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path
from ssl import SSLContext
from typing import Final

import msgspec

from idunno.base.errors import Corrupt, IdunnoError, Incompatible
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks
from idunno.base.times import iso_time
from idunno.coordinator.api import HELLO, Hello, Succession
from idunno.node.directory.identity import Secrets
from idunno.wire.certificates import fingerprint, is_signed_by, sign_statement
from idunno.wire.peers import Endpoint
from idunno.wire.rpc import connect_tcp

log = logging.getLogger("idunno.node")

RECOVERED_FILE: Final = "recovered.json"
ASK_S: Final = 5.0
"""With this pause an old node that comes back alone learns of the recovery within seconds, and no
peer is asked often."""
TIMEOUT_S: Final = 3.0
SUCCESSIONS_MAX: Final = 100
"""How many past recoveries are kept. A cluster that was recovered more often has other problems."""


def statement(succession: Succession) -> bytes:
    """The bytes that are signed."""
    return b"idunno succession\n" + msgspec.msgpack.encode(msgspec.structs.replace(succession, signature=b""))


def signed(succession: Succession, old_ca_key_pem: bytes | None) -> Succession:
    if old_ca_key_pem is None:
        return succession
    return msgspec.structs.replace(succession, signature=sign_statement(old_ca_key_pem, statement(succession)))


def is_verified(succession: Succession, old_ca_pem: bytes) -> bool:
    return is_signed_by(old_ca_pem, statement(succession), succession.signature)


def load_succession(directory: Path) -> tuple[Succession, ...]:
    path = directory / RECOVERED_FILE
    try:
        return tuple(msgspec.json.decode(path.read_bytes(), type=list[Succession]))
    except FileNotFoundError:
        return ()
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise Corrupt(f"{path} is damaged ({error}): copy it from another node of the cluster, or delete it") from None


def encode_succession(past: tuple[Succession, ...]) -> bytes:
    return msgspec.json.format(msgspec.json.encode(past[-SUCCESSIONS_MAX:]))


class RecoveredCluster:
    """`tls` presents no certificate, because the peer may not know ours. None: no peer is asked."""

    def __init__(
        self,
        cluster: str,
        secrets: Secrets,
        tls: SSLContext | None,
        *,
        endpoint: Callable[[NodeId], Endpoint | None],
        leader: Callable[[], NodeId | None],
        on_removed: Callable[[], None],
        fail: Callable[[IdunnoError], None],
    ) -> None:
        self._cluster, self._secrets, self._tls, self._endpoint = cluster, secrets, tls, endpoint
        self._leader, self._on_removed, self._fail = leader, on_removed, fail
        self._tasks = Tasks()
        self._asked_s: dict[NodeId, float] = {}  # holds members only, so it is bounded
        self._told: set[str] = set()  # successors that were reported in the log

    def refused(self, peer: NodeId) -> None:
        """Ask a peer for the reason when its certificate is not of our CA, or when it does not know
        ours."""
        now_s = asyncio.get_running_loop().time()
        if self._tls is None or now_s < self._asked_s.get(peer, -ASK_S) + ASK_S:
            return
        self._asked_s[peer] = now_s
        self._tasks.begin(self._ask(peer), "ask who it is")

    async def stop(self) -> None:
        await self._tasks.end()

    async def _ask(self, peer: NodeId) -> None:
        endpoint = self._endpoint(peer)
        if endpoint is None:
            return
        try:
            async with await connect_tcp(endpoint.host, endpoint.port, self._tls, timeout_s=TIMEOUT_S) as connection:
                ours = fingerprint(self._secrets.certificate_pem)
                response = await connection.call(HELLO, Hello(ours), timeout_s=TIMEOUT_S)
        except IdunnoError as error:
            log.info(
                "an unknown node at a member's address does not identify itself",
                extra={"node": peer, "error": str(error)},
            )
            return
        if response.is_member is False and connection.fingerprint == endpoint.fingerprint:
            self._on_removed()
            return
        self._hear(peer, f"{endpoint.host}:{endpoint.port}", response.cluster, response.succeeds)

    def _hear(self, peer: NodeId, address: str, cluster: str, succeeds: tuple[Succession, ...]) -> None:
        ours = [found for found in succeeds[-SUCCESSIONS_MAX:] if found.cluster == self._cluster]
        proved = next((found for found in reversed(ours) if is_verified(found, self._secrets.ca_pem)), None)
        if proved is None:
            if cluster != self._cluster:
                log.warning(
                    "another cluster responds at a member's address",
                    extra={"node": peer, "address": address, "cluster": cluster[:32], "says_it_succeeds": bool(ours)},
                )
            return
        if self._leader() is not None:
            if proved.successor in self._told:
                return
            self._told.add(proved.successor)  # only proved successors, so there are few
            log.error(
                "this cluster was recovered as another one, but it still works",
                extra={"successor": proved.successor, "address": address, "at": iso_time(proved.at_ms)},
            )
            return
        self._fail(Incompatible(outlived(proved, address)))


def outlived(found: Succession, address: str) -> str:
    """The message for a node of the old cluster: what happened, and what to do."""
    return (
        f"cluster {found.cluster[:8]} was recovered as {found.successor[:8]} at "
        f"{iso_time(found.at_ms)}, entry {found.index}, without this node; to bring it back with "
        "its blocks: `idunno token new --role node` there, then "
        f"`idunno join {address} --adopt --token TOKEN --dir DIR` here"
    )
