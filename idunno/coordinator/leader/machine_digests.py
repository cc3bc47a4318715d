# Compares the state machines of all nodes periodically. A node whose state machine differs reports
# that and stops.
#
# Rule 1: A log entry says when to compare. Every node captures its state machine right after this
#         entry, and hashes it in slices, whatever is applied meanwhile.
# Rule 2: A second entry says what the digest should be: the one that most voters have. The leader
#         polls the voters, because its own state machine may be the one that differs.
# Rule 3: From then on a node with another digest does not apply, vote or respond, and does not
#         start again with that log.
from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

import msgspec
from blake3 import blake3

from idunno.base.errors import IdunnoError
from idunno.base.ids import Index, NodeId, Term
from idunno.base.tasks import Tasks
from idunno.consensus.core.quorum import majority
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.state_machine.schema.commands import ConfirmDigest, TakeDigest
from idunno.coordinator.state_machine.schema.effects import DigestDue, DigestTold, Effect
from idunno.wire.calls import Actor, Call, Method, Peers, Registrar, Role

log = logging.getLogger("idunno.coordinator")

EVERY_S: Final = 300.0
"""A digest costs as much as a snapshot: 1.2 s of CPU time at a million files, which is 0.4
%."""
IDLE_S: Final = 3_300.0
"""The time between comparisons while no other command comes. The entry also says that the cluster
ran during that time (leaps.py)."""
SLICE_S: Final = 0.005
CALL_S: Final = 5.0
HASH_TIMEOUT_S: Final = 60.0
"""How long voters may take to hash. A million files take less than this, even on a single-board
computer."""
PROPOSE_S: Final = 10.0


class DigestRequest(msgspec.Struct, frozen=True):
    index: Index


class DigestResponse(msgspec.Struct, frozen=True):
    digest: bytes  # empty: not known (yet)


DIGEST: Final = Method("coordinator.digest", DigestRequest, DigestResponse, Role.NODE)


class Digests:
    """Registers its handler. `differs(why)` is called once, when this node's state has diverged."""

    def __init__(
        self, coordinator: Coordinator, peers: Peers, server: Registrar, *, differs: Callable[[str], None]
    ) -> None:
        self._coordinator, self._peers, self._differs = coordinator, peers, differs
        self._index, self._digest = Index(0), b""  # the newest digest; empty until it is hashed
        self._expected: dict[Index, bytes] = {}  # what the newest digest should be, if that came first
        self._tasks = Tasks()
        self._hashing: asyncio.Task[None] | None = None
        self._leading: asyncio.Task[None] | None = None
        self._compared_index = Index(0)  # for a leader: the last entry that it compared
        server.register(DIGEST, self._on_digest_request)

    async def stop(self) -> None:
        await self._tasks.end()

    # -- every node --------------------------------------------------------------------------------

    def follow(self, index: Index, effect: Effect) -> None:
        if isinstance(effect, DigestDue):
            if self._hashing is not None:
                self._hashing.cancel()  # this is a replay, and only the newest digest matters
            self._index, self._digest, self._expected = index, b"", {}
            pieces = self._coordinator.machine.capture()
            self._hashing = self._tasks.begin(self._hash(index, pieces), "digest")
        elif isinstance(effect, DigestTold) and effect.of == self._index:
            self._expected[effect.of] = effect.digest
            self._compare()

    async def _hash(self, index: Index, pieces: Iterator[bytes]) -> None:
        hasher, now_s = blake3(), asyncio.get_running_loop().time
        end_s = now_s() + SLICE_S
        for piece in pieces:
            hasher.update(piece)
            if now_s() >= end_s:
                await asyncio.sleep(0)
                end_s = now_s() + SLICE_S
        self._digest = hasher.digest()
        self._compare()

    def _compare(self) -> None:
        told = self._expected.get(self._index)
        if told is not None and self._digest and told != self._digest:
            self._expected = {}
            self._differs(
                "the metadata of this node differs from the other nodes' after entry "
                f"{self._index}: its digest is {self._digest.hex()[:16]}, theirs is "
                f"{told.hex()[:16]}"
            )

    async def _on_digest_request(self, call: Call[DigestRequest]) -> DigestResponse:
        return DigestResponse(self._digest if call.request.index == self._index else b"")

    # -- the leader --------------------------------------------------------------------------------

    def role_changed(self, is_leader: bool, term: Term) -> None:
        if self._leading is not None:
            self._leading.cancel()
            self._leading = None
        if is_leader:
            self._leading = self._tasks.begin(self._lead(), "digests")

    async def _lead(self) -> None:
        now_s = asyncio.get_running_loop().time
        checked_s = now_s()
        while True:
            await asyncio.sleep(EVERY_S)
            machine = self._coordinator.machine
            if machine.index <= self._compared_index and now_s() - checked_s < IDLE_S:
                continue
            checked_s = now_s()
            try:
                await self.check()
            except IdunnoError as error:
                log.info("state machines not compared", extra={"problem": str(error)})

    async def check(self) -> bool:
        """Have all nodes compare their digests now. Returns whether they could. Raises what
        proposing raises."""
        actor = Actor(self._coordinator.me, Role.NODE)
        taken = await self._coordinator.propose_here(TakeDigest(), actor=actor, request="", timeout_s=PROPOSE_S)
        index = Index(taken.index)
        digest = await self._majority_digest(index)
        if digest is None:
            log.warning("state machines not compared: no digest has a majority", extra={"index": index})
            return False
        told = await self._coordinator.propose_here(
            ConfirmDigest(index, digest), actor=actor, request="", timeout_s=PROPOSE_S
        )
        self._compared_index = Index(told.index)
        log.info("state machines compared", extra={"index": index, "digest": digest.hex()[:16]})
        return True

    async def _majority_digest(self, index: Index) -> bytes | None:
        """The digest that a majority of the voters has; None when there is none in time."""
        end_s = asyncio.get_running_loop().time() + HASH_TIMEOUT_S
        found: dict[NodeId, bytes] = {}
        pause_s = 0.1
        while asyncio.get_running_loop().time() < end_s and self._index == index:
            voters = sorted(self._coordinator.driver.voters)
            waiting = [node for node in voters if node not in found]
            digests = await asyncio.gather(*(self._fetch_digest(node, index) for node in waiting))
            found |= {node: digest for node, digest in zip(waiting, digests, strict=True) if digest}
            counts = Counter(found[node] for node in voters if node in found).most_common(1)
            if counts and counts[0][1] >= majority(len(voters)):
                return counts[0][0]
            if len(found) == len(voters):
                return None
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, CALL_S)
        return None

    async def _fetch_digest(self, node: NodeId, index: Index) -> bytes:
        if node == self._coordinator.me:
            return self._digest if self._index == index else b""
        try:
            return (await self._peers.to(node).call(DIGEST, DigestRequest(index), timeout_s=CALL_S)).digest
        except IdunnoError as error:
            log.debug("no digest", extra={"node_id": node, "problem": str(error)})
            return b""
