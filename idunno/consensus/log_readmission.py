# Brings back a node whose disk is an old image, or whose log
# lost entries that the node had acknowledged.
#
# Such a node has forgotten promises: votes, and acknowledged entries. Its word may count again when
# every promise that it can have made is on its disk or does not matter any more. The argument is in
# docs/internals/proofs/forgetful-disks.md.
#
# Rule 1: the disk first records that the log is an old one (`log/readmission`); nothing else is
#         done about it before. The record stays until the log is whole. A process that finds it
#         copies the leader's log and promises nothing: its responses are marked `silent`, and no
#         majority counts them.
# Rule 2: a leader listens to such a process only if no other process of that node has responded for
#         QUIET_MS, and only if its boot number is above all that were seen. The leader first drops
#         what all earlier processes said. Then it has an entry committed by a majority without this
#         node. That entry is younger than every promise that was forgotten.
# Rule 3: when that entry is synced here, the disk is as good as any other. The process then shows
#         its claim like one that has just started.
from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection
from typing import Final

import msgspec

from idunno.base.disk import Disk
from idunno.base.errors import Conflict, Corrupt, IdunnoError, NotFound, NotLeader
from idunno.base.ids import NodeId, Term
from idunno.consensus.core.log_claims import Run, Witness, sealed, unsealed
from idunno.consensus.core.messages import READMIT, Readmit, ReadmitResponse
from idunno.consensus.driver import RaftDriver
from idunno.wire.calls import Call, Lane, Peers, Switchboard

log = logging.getLogger("idunno.consensus")

PATH: Final = "log/readmission"
CLAIM_PATH: Final = "log/claim"
FILE_BYTES_MAX: Final = 64 * 1024
FORMAT: Final = 1
QUIET_MS: Final = 3_000
"""How long no other process of the node may have responded to a leader. It is twenty heartbeats."""
ASK_AGAIN_S: Final = 0.5
RESPONSE_S: Final = 5.0
"""How long an entry may take to be committed."""
STANDS_STILL_S: Final = 10.0
"""If no entry came for so long, ask the leader again: it may listen to another process of this node
by now. Twice RESPONSE_S."""
COPY_S: Final = 30.0
"""If another process of this node responds to the leader for so long, this process is the copy."""


class _Saved(msgspec.Struct, frozen=True):
    format: int
    why: str
    term: Term = Term(0)


class Readmission:
    """`begin_again` ends this process and starts one whose boot number is above the given one.
    `is_copy` is told that the node runs elsewhere. `boot_seen`: a node's boot number in the
    roster."""

    def __init__(
        self,
        me: NodeId,
        driver: RaftDriver,
        peers: Peers,
        server: Switchboard,
        disk: Disk,
        witness: Witness,
        *,
        run: int,
        boot_seen: Callable[[NodeId], int],
        name: Callable[[NodeId], str],
        begin_again: Callable[[int], None],
        is_copy: Callable[[str], None],
    ) -> None:
        self._me, self._driver, self._peers, self._disk = me, driver, peers, disk
        self._witness, self._run, self._boot_seen, self._name = witness, run, boot_seen, name
        self._begin_again, self._is_copy = begin_again, is_copy
        self.why = ""
        """Why this disk's log is an old one; "" if it is not, as far as is known."""
        self._term = Term(0)  # a term that this node was once in, as the node that refused it knows
        self._turn = 0
        server.register(READMIT, self._readmit)

    # -- the node that comes back ------------------------------------------------------------------

    async def open(self) -> None:
        """Call this at the start. Raises DiskFailed."""
        try:
            saved = unsealed(await self._disk.read_all(PATH, bytes_max=FILE_BYTES_MAX), _Saved, PATH)
            self.why, self._term = saved.why, saved.term
        except NotFound:
            return
        except Corrupt as error:  # the file exists, and that says enough
            self.why = str(error)

    async def found_old(self, why: str, term: Term) -> None:
        """Another node refuses this process, and knows that it once was in `term`. Save that, and
        start a new process that knows it."""
        self.why = why
        while True:
            try:
                await self._disk.replace(PATH, sealed(_Saved(FORMAT, why, term)))
                break
            except IdunnoError as error:
                # Without the file a restart would show its claim again, and be refused again.
                log.warning("could not save that the log is outdated", extra={"problem": str(error)})
                await asyncio.sleep(ASK_AGAIN_S)
        self._begin_again(0)

    async def become_whole(self, voters: Callable[[], Collection[NodeId]]) -> None:
        """Copy the log until nothing that was ever promised is missing. `voters`: the nodes to ask
        while no leader is known."""
        # A leader of an earlier term than this node was in cannot take it back: the node that
        # refused this one would refuse it again. Such a leader has to be elected again, in a later
        # term.
        self._driver.copy(self._term)
        log.warning("the log is outdated: it is brought up to date before it counts again", extra={"why": self.why})
        loop = asyncio.get_running_loop()
        copy_since_s: float | None = None
        while True:
            response = await self._ask(voters())
            if response.index:
                self._say(f"it copies the log, up to entry {response.index}: ")
                if await self._copied(response):
                    break
                continue
            if response.boot:
                self._begin_again(response.boot)
            copy_since_s = (copy_since_s or loop.time()) if response.alive else None
            if copy_since_s is not None and loop.time() - copy_since_s >= COPY_S:
                self._is_copy(response.why)
            self._say(f"{response.why}: ")
            await asyncio.sleep(ASK_AGAIN_S)
        await self._forget()

    def _say(self, waits_for: str) -> None:
        driver = self._driver
        self._driver.unproved(
            f"its log was outdated ({self.why}); it takes part again by itself when the log is "
            f"complete; {waits_for}it has {driver.durable[1]} of the "
            f"{max(driver.commit, driver.durable[1])} entries that it knows of"
        )

    async def _ask(self, voters: Collection[NodeId]) -> ReadmitResponse:
        others = [self._driver.leader] if self._driver.leader is not None else sorted(set(voters) - {self._me})
        if not others:
            return ReadmitResponse(why="no other node votes, so nobody can confirm what its log lacks")
        self._turn += 1
        node = others[self._turn % len(others)]
        assert node is not None
        try:
            return await self._peers.to(node, Lane.CONSENSUS).call(READMIT, Readmit(self._run), timeout_s=RESPONSE_S)
        except IdunnoError as error:
            if self._driver.leader is None:
                return ReadmitResponse(
                    why="it waits for a leader, elected by a majority of the voters without it; "
                    "if there can be none (see `idunno status` on the others), stop all nodes "
                    "and run `idunno recover` with all their directories"
                )
            return ReadmitResponse(why=f"the leader, {self._name(node)}, has not readmitted it yet ({error})")

    async def _copied(self, response: ReadmitResponse) -> bool:
        """Wait until the log has that entry. Return False to ask again: the leader has changed, so
        the entry may be cut away here, or no entries arrive."""
        loop, leader = asyncio.get_running_loop(), self._driver.leader
        durable, since_s = self._driver.durable, loop.time()
        while not self._driver.holds(response.term, response.index):
            if self._driver.durable != durable:
                durable, since_s = self._driver.durable, loop.time()
            if self._driver.leader != leader or loop.time() - since_s >= STANDS_STILL_S:
                return False
            await asyncio.sleep(ASK_AGAIN_S)
            self._say(f"it copies the log, up to entry {response.index}: ")
        return True

    async def _forget(self) -> None:
        """Remove the old log's claim first. If the process ends before the other file is gone, the
        next start begins the readmission again."""
        while True:
            try:
                for path in (CLAIM_PATH, PATH):
                    with contextlib.suppress(NotFound):
                        await self._disk.remove(path)
                    await self._disk.sync_directory("log")
                break
            except IdunnoError as error:
                self._say(f"its disk fails ({error}): ")
                await asyncio.sleep(ASK_AGAIN_S)
        self.why = ""
        log.warning("the log is complete again", extra={"index": self._driver.durable[1], "term": self._driver.term})

    # -- the leader --------------------------------------------------------------------------------

    async def _readmit(self, call: Call[Readmit]) -> ReadmitResponse:
        sender, run = call.peer.node, Run.of(call.request.run)
        if sender is None:
            raise Conflict("only nodes may ask for this")
        seen = self._driver.followers().get(sender)
        if not self._driver.is_leader or seen is None:
            raise NotLeader(f"{self._name(self._me)} is not the leader, or does not send its log to {sender}")
        if self._witness.accepted(sender) != run.number:
            newest = max(Run.of(self._witness.accepted(sender)).boot, self._boot_seen(sender))
            if seen.silent_ms < QUIET_MS:
                why = (
                    f"boot {newest} of it responded to the leader, {self._name(self._me)}, within "
                    f"{seen.silent_ms / 1000:.1f} s: another process of this node may be running"
                )
                return ReadmitResponse(why=why, alive=True)
            if run.boot <= newest:
                return ReadmitResponse(why=f"others have seen boot {newest} of it", boot=newest)
            self._witness.believe(sender, run)
            log.warning("a node has returned with an outdated log", extra={"node_id": sender, "boot": run.boot})
        term, index = await self._driver.mark_end(RESPONSE_S)
        return ReadmitResponse(term, index)
