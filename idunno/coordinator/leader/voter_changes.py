# The leader's part in changing the voters. It checks twice a second, and takes one step at a time.
#
# Rule 1: A step is decided by what this leader sees itself (which nodes have its log, and which
#         respond), never by gossip.
# Rule 2: A node gets the CA's key before it votes, because any voter may lead, and the leader signs
#         certificates.
# Rule 3: When a node is out of the roster, and gets no more of the log, the cluster's key is
#         renewed.
# Rule 4: A failed step is decided again at the next check (voter_policy.py).
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from idunno.base import tasks
from idunno.base.errors import IdunnoError
from idunno.base.ids import Index, NodeId, Term
from idunno.base.tasks import until_beat_s
from idunno.consensus.driver import RaftDriver
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.leader.voter_policy import Change, next_change
from idunno.coordinator.messages import CA_KEY, CaKey
from idunno.coordinator.state_machine.schema.commands import RenewClusterKey
from idunno.wire.calls import Actor, Peers, Role

log = logging.getLogger("idunno.coordinator")

CHECK_S: Final = 0.5
"""The time between checks. A learner is caught up if it has synced all that was committed at the
check before. What it still lacks is then less than half an election timeout (Raft thesis,
4.2.1)."""
RESPONDS_MS: Final = 500
"""A learner counts as responding if it has left no heartbeat unanswered for longer."""
STEP_S: Final = 10.0
KEY_S: Final = 5.0
KEY_BACKOFF_S: Final = 10.0
"""The backoff after a node has not accepted the CA's key, or has not synced the log."""
SYNC_S: Final = 5.0
"""For a learner to sync the entries that waited for its turn."""
SYNC_POLL_S: Final = 0.02


class Elector:
    """`new_key` makes a cluster key (32 bytes). `silent_s`: how long a voter may be silent before
    it is replaced."""

    def __init__(
        self,
        coordinator: Coordinator,
        driver: RaftDriver,
        peers: Peers,
        *,
        ca_key_pem: Callable[[], bytes | None],
        new_key: Callable[[], bytes],
        silent_s: float,
    ) -> None:
        self._driver, self._peers, self._coordinator = driver, peers, coordinator
        self._machine, self._me, self._new_key = coordinator.machine, coordinator.me, new_key
        self._ca_key_pem, self._silent_ms = ca_key_pem, silent_s * 1000
        self._leaving: list[NodeId] = []  # a node is here once for each call that wants it to leave
        self._tasks = tasks.Tasks()
        self._wake = asyncio.Event()

    def role_changed(self, is_leader: bool, term: Term) -> None:
        self._tasks.cancel()
        if is_leader:
            self._tasks.begin(self._lead(term), "elector")

    async def stop(self) -> None:
        await self._tasks.end()

    def begin_leaving(self, node: NodeId) -> None:
        """The node must not vote until `end_leaving`."""
        self._leaving.append(node)
        self._wake.set()

    def end_leaving(self, node: NodeId) -> None:
        self._leaving.remove(node)

    async def _lead(self, term: Term) -> None:
        mark = Index(0)
        retry_at_s: dict[NodeId, float] = {}
        while self._driver.is_leader and self._driver.term == term:
            try:
                before, mark = mark, self._driver.last_index
                change = self._next_change(before, retry_at_s) if before else None
                # `_prepare` makes a call, and the voters may have changed or fallen silent
                # meanwhile. So decide again.
                prepared = change is not None and await self._prepare(change, retry_at_s)
                if change is not None and prepared and self._next_change(before, retry_at_s) == change:
                    await self._apply_change(change)
                if self._machine.roster.key_is_stale:
                    await self._renew_key()
            except IdunnoError as error:
                log.info("voters not changed", extra={"problem": str(error)})
            except Exception:
                log.exception("elector failed")
            self._wake.clear()
            await tasks.is_set_within(self._wake, until_beat_s(CHECK_S))

    def _next_change(self, mark: Index, retry_at_s: dict[NodeId, float]) -> Change | None:
        """The next change of voters; None when there is none. `mark`: the last index of the log at
        the check before."""
        voters, followers = self._driver.voters, self._driver.followers()
        now_s = asyncio.get_running_loop().time()
        roster = self._machine.roster.nodes()
        ready = {
            record.node
            for record in roster
            if record.presence == "present"
            and (seen := followers.get(record.node)) is not None
            and not seen.installing
            and seen.silent_ms <= RESPONDS_MS
            and seen.match + seen.deferred >= mark
            and retry_at_s.get(record.node, 0.0) <= now_s
        }
        silent = {node for node, seen in followers.items() if node in voters and seen.silent_ms >= self._silent_ms}
        away = {node for node, seen in followers.items() if node in voters and seen.silent_ms > RESPONDS_MS}
        zones = {record.node: record.zone for record in roster}
        return next_change(zones, voters, self._me, ready=ready, silent=silent, away=away, leaving=self._leaving)

    async def _prepare(self, change: Change, retry_at_s: dict[NodeId, float]) -> bool:
        """Send a new voter the CA's key and the log. Returns whether the change can be made.

        A node that has the key gets it again, which shows that it is alive: the silence of a
        learner goes unnoticed until its next turn.
        """
        if not change.joins:
            return True
        key = self._ca_key_pem()
        if key is None:
            log.error("this leader does not have the CA's key, so it cannot make voters")
        else:
            try:
                await self._peers.to(change.node).call(CA_KEY, CaKey(key), timeout_s=KEY_S)
                if await self._sync_deferred(change.node):
                    return True
            except IdunnoError as error:
                log.warning("node did not take the CA's key", extra={"node_id": change.node, "problem": str(error)})
        retry_at_s[change.node] = asyncio.get_running_loop().time() + KEY_BACKOFF_S
        return False

    async def _sync_deferred(self, node: NodeId) -> bool:
        """Send a learner the entries that wait for its turn. Returns whether it has synced them:
        its disk may have hung since its last turn."""
        if (seen := self._driver.followers().get(node)) is None or not seen.deferred:
            return True
        now_s = asyncio.get_running_loop().time
        commit, end_s = self._driver.commit, now_s() + SYNC_S
        self._driver.hurry(node)
        while now_s() < end_s and (seen := self._driver.followers().get(node)) is not None:
            if seen.match >= commit:
                return True
            await asyncio.sleep(SYNC_POLL_S)
        log.warning("node did not sync the log, so it stays a learner", extra={"node_id": node})
        return False

    async def _renew_key(self) -> None:
        command = RenewClusterKey(self._new_key())
        await self._coordinator.propose_here(command, actor=Actor(self._me, Role.NODE), request="", timeout_s=STEP_S)

    async def _apply_change(self, change: Change) -> None:
        voters = self._driver.voters
        log.info("voter joins" if change.joins else "voter leaves", extra={"node_id": change.node, "why": change.why})
        await self._driver.change_voters(voters ^ {change.node}, STEP_S)
