# Confirms the logs of restarted nodes. It is the asyncio shell
# around log_claims.py: it decides which nodes this one listens to, and asks others to listen to it.
#
# Rule 1: this process takes no part until others have accepted its claim. Together with this node
#         they must be a majority of the voters. A lone voter asks its followers instead, and after
#         a while it goes on without them.
# Rule 2: a process that any node refuses stops, because what it told the others may be worthless.
#         The node's next process first brings its log up to date (log_readmission.py), and confirms
#         nobody until then.
# Rule 3: what others acknowledged is saved once a second, and the leader tells it to all nodes:
#         less often to learners that take turns, but always before one of them becomes a voter.
#         This process saves its claim before it asks. The claim stays the same, over restarts too,
#         until it is accepted: what the disk receives in the meantime proves nothing.
from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection
from typing import Final

import msgspec

from idunno.base.disk import Disk
from idunno.base.errors import Conflict, Corrupt, IdunnoError, NotFound, Unavailable
from idunno.base.ids import Index, NodeId, Term
from idunno.base.tasks import Tasks, until_beat_s
from idunno.consensus.core.log_claims import Claim, Run, Witness, sealed, unsealed
from idunno.consensus.core.messages import (
    HELLO,
    MARKS,
    RAFT,
    WHO,
    Hello,
    HelloResponse,
    Marks,
    RaftEnvelope,
    RaftMessage,
)
from idunno.consensus.core.quorum import majority
from idunno.consensus.driver import RaftDriver
from idunno.consensus.log_readmission import CLAIM_PATH, Readmission
from idunno.consensus.storage.log_records import REJOIN
from idunno.wire.calls import Call, Empty, Lane, Peer, Peers, Switchboard
from idunno.wire.codec import encode

log = logging.getLogger("idunno.consensus")

MARKS_PATH: Final = "log/marks"
FILE_BYTES_MAX: Final = 1024 * 1024
ASK_AGAIN_S: Final = 0.25
"""Pause between attempts at nodes that do not respond. They may be starting too, and an election
takes a second."""
HELLO_S: Final = 1.0
ALONE_S: Final = 2.0
"""How long a lone voter waits for its followers: longer than a connection takes, but short for a
voter that has lost them."""
SPREAD_S: Final = 1.0
"""The greatest age of an acknowledgement that no other node knows of and no disk holds."""
SPREAD_ALL_TICKS: Final = 10
"""Unchanged marks are told again only every so many ticks, for nodes that missed them."""
WHO_S: Final = 0.2


class Vouching:
    """Stands between the node and its RaftDriver, which begins unproved. Registers its own
    handlers."""

    def __init__(
        self,
        me: NodeId,
        driver: RaftDriver,
        peers: Peers,
        server: Switchboard,
        disk: Disk,
        *,
        run: Run,
        cluster: str,
        members: Callable[[], Collection[NodeId]],
        boot_seen: Callable[[NodeId], int],
        name: Callable[[NodeId], str],
        begin_again: Callable[[int], None],
        is_copy: Callable[[str], None],
    ) -> None:
        """`boot_seen`: a node's boot number in the roster. `begin_again`, `is_copy`: see
        Readmission."""
        self._me, self._driver, self._peers, self._disk = me, driver, peers, disk
        self._run, self._cluster, self._members = run.number, cluster, members
        self._boot_seen, self._name = boot_seen, name
        self.witness = Witness()
        self.readmission = Readmission(
            me,
            driver,
            peers,
            server,
            disk,
            self.witness,
            run=run.number,
            boot_seen=boot_seen,
            name=name,
            begin_again=begin_again,
            is_copy=is_copy,
        )
        self.proved = asyncio.Event()
        """Set when others have confirmed this process."""
        self._started = False
        self._claim = Claim(Term(0), Index(0))  # as the disk held it at the start
        self._proving = True  # the claim is on the disk and is not accepted yet
        self._why = ""  # why another node refused this process
        self._unsaved = ""  # why the witness could not be written
        self._accepted: set[NodeId] = set()
        # The nodes that sent something before this process was proved:
        self._met: frozenset[NodeId] = frozenset()
        self._asking: set[NodeId] = set()
        self._answered = asyncio.Event()
        self._heard_voters: tuple[Index, frozenset[NodeId]] = (Index(0), frozenset())
        self._asked_who: dict[NodeId, float] = {}
        self._told: Marks | None = None
        self._told_voters = Index(0)  # the entry that named the voters when all were last told
        # The last message, and its encoding:
        self._sent: tuple[RaftMessage | None, msgspec.Raw] = (None, msgspec.Raw(b""))
        self._tasks = Tasks(self._task_failed)
        server.listen(RAFT, self._receive)
        server.register(HELLO, self._hello)
        server.register(WHO, self._who)
        server.register(MARKS, self._marks)

    # -- life --------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Call this after the driver has started. Raises Corrupt, DiskFailed."""
        try:
            with contextlib.suppress(NotFound):
                self.witness.load(await self._read(MARKS_PATH), self._cluster, MARKS_PATH)
        except Corrupt as error:  # one witness less; the other nodes have theirs
            log.error("what others acknowledged is lost here", extra={"problem": str(error)})
        await self.readmission.open()
        if not self.readmission.why:
            await self._begin_claim()
        self._started = True
        self._tasks.begin(self._prove(), "prove")
        self._tasks.begin(self._spread(), "spread marks")

    async def stop(self) -> None:
        await self._tasks.end()
        self._started = False

    def _task_failed(self, name: str, error: BaseException) -> None:
        log.error("vouching failed", exc_info=error, extra={"task": name})
        self._driver.refuse(f"{name} failed: {error!r}")

    async def _read(self, path: str) -> bytes:
        return await self._disk.read_all(path, bytes_max=FILE_BYTES_MAX)

    # -- this process ------------------------------------------------------------------------------

    async def _begin_claim(self) -> None:
        try:
            self._claim = unsealed(
                await self._read(CLAIM_PATH), Claim, CLAIM_PATH
            )  # from an earlier start, and not accepted yet
        except Corrupt as error:
            raise Corrupt(f"{error}; {REJOIN}") from error
        except NotFound:
            self._claim = Claim(*self._driver.durable)
            if not self._is_proved():
                await self._driver.save(CLAIM_PATH, sealed(self._claim))

    def _hello_message(self) -> Hello:
        return Hello(self._run, self._claim.term, self._claim.index)

    def _voters(self) -> frozenset[NodeId]:
        """The newest voters that this node has heard of. Its own log may name older ones that are
        gone."""
        index, voters = self._heard_voters
        return voters if index > self._driver.voters_index else self._driver.voters

    def _others(self) -> frozenset[NodeId]:
        """The nodes to ask."""
        voters = self._voters()
        return (voters | self._met if voters != {self._me} else frozenset(self._members())) - {self._me}

    def _is_proved(self) -> bool:
        voters = self._voters()
        if voters == {self._me}:
            return self._others() <= self._accepted
        return len((self._accepted | {self._me}) & voters) >= majority(len(voters))

    async def _prove(self) -> None:
        now_s = asyncio.get_running_loop().time
        if self.readmission.why:
            await self.readmission.become_whole(self._others)
            self._claim = Claim(*self._driver.durable)
        begun_s = now_s()
        while not self._is_proved():
            if self._why:
                return
            if self._voters() == {self._me} and now_s() - begun_s >= ALONE_S:
                break
            self._answered.clear()
            for node in sorted(self._others() - self._accepted - self._asking):
                self._asking.add(node)
                self._tasks.begin(self._ask(node), f"ask {node}")
            try:
                async with asyncio.timeout(ASK_AGAIN_S):
                    await self._answered.wait()
            except TimeoutError:
                self._driver.unproved(self._waits_for())
        await self._end_claim()
        if not self._why:
            self._driver.prove()
            self.proved.set()

    def _waits_for(self) -> str:
        voters = self._voters()
        heard = (self._accepted | {self._me}) & voters
        missing = ", ".join(self._name(node) for node in sorted(voters - heard))
        return (
            f"it has just started, and {len(heard)} of {len(voters)} voters, itself included, "
            f"have confirmed that its log is not outdated; {majority(len(voters))} are needed; no "
            f"response from {missing}"
        )

    async def _end_claim(self) -> None:
        """Remove the claim before any binding message is sent. From then on the disk may hold more
        than was claimed."""
        while True:
            try:
                with contextlib.suppress(NotFound):
                    await self._disk.remove(CLAIM_PATH)
                await self._disk.sync_directory("log")
                break
            except IdunnoError as error:
                self._driver.unproved(f"its disk fails: {error}")
                await asyncio.sleep(ASK_AGAIN_S)
        self._proving = False

    async def _ask(self, node: NodeId) -> None:
        try:
            response = await self._peers.to(node, Lane.CONSENSUS).call(HELLO, self._hello_message(), timeout_s=HELLO_S)
        except IdunnoError as error:
            log.debug("no response to hello", extra={"node_id": node, "problem": str(error)})
            return
        finally:
            self._asking.discard(node)
        if response.why:
            if not self._why:
                self._why = response.why
                self._driver.refuse(f"{self._name(node)} refuses this node's messages: {response.why}")
                self._tasks.begin(self.readmission.found_old(response.why, response.term), "the log was found outdated")
        else:
            self._accepted.add(node)
            if response.voters_index > self._heard_voters[0]:
                self._heard_voters = (response.voters_index, frozenset(response.voters))
        self._answered.set()

    async def _who(self, call: Call[Empty]) -> Empty:
        """A node does not listen to this process, which may have restarted: say hello to it."""
        node = call.peer.node
        old = self._why or self.readmission.why
        if self._started and node is not None and not old and node not in self._asking:
            self._asking.add(node)
            await self._ask(node)
        return Empty()

    def send(self, node: NodeId, message: RaftMessage) -> None:
        if message is not self._sent[0]:  # an append goes to all nodes, one after another
            if self._told_voters != self._driver.voters_index and self._driver.is_leader:
                self._tell(again=True)
            self._sent = (message, msgspec.Raw(encode(RaftEnvelope(message, self._run, self._driver.copying))))
        self._peers.to(node, Lane.CONSENSUS).notify(RAFT, self._sent[1])

    # -- the others --------------------------------------------------------------------------------

    def _receive(self, peer: Peer, envelope: RaftEnvelope) -> None:
        sender = peer.node
        if sender is None:
            raise Conflict("only nodes may send raft messages")
        if self._proving and sender not in self._met:
            self._met |= {sender}
        if self._hears(sender, envelope.run):
            self.witness.heard(sender, envelope.message)
            self._driver.receive(sender, envelope.message, counts=not envelope.silent)

    def _hears(self, sender: NodeId, run: int) -> bool:
        if not self._started:
            return False
        if run == self.witness.accepted(sender):
            return True
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._asked_who.get(sender, 0.0):
            self._asked_who[sender] = now_s + WHO_S
            self._peers.to(sender, Lane.CONSENSUS).notify(WHO, Empty())
        return False

    async def _hello(self, call: Call[Hello]) -> HelloResponse:
        sender, hello = call.peer.node, call.request
        if sender is None:
            raise Conflict("only nodes may say hello")
        if not self._started:
            raise Unavailable("this node is starting: try again")
        why = self.witness.judge(sender, Run.of(hello.run), Claim(hello.term, hello.index), self._boot_seen(sender))
        if why:
            log.error(
                "messages of a node are refused: its log does not count",
                extra={"node_id": sender, "name_of_node": self._name(sender), "why": why},
            )
            # The old log may also be that of a copy of the node. Then the node's own next message
            # counts again.
            self._driver.doubt(sender)
            return HelloResponse(why, term=self.witness.mark(sender).term)
        if self.readmission.why:
            raise Unavailable("this node's own log is outdated, so it cannot confirm another one")
        return HelloResponse(why, sorted(self._driver.voters), self._driver.voters_index)

    async def _marks(self, call: Call[Marks]) -> Empty:
        sender, told = call.peer.node, call.request
        if sender is not None and self._hears(sender, told.run):
            for node, index in told.marks.items():
                if node != self._me:
                    self.witness.learn(node, told.term, index, told.runs.get(node, 0))
        return Empty()

    async def _spread(self) -> None:
        ticks = 0
        while True:
            await asyncio.sleep(until_beat_s(SPREAD_S))
            ticks += 1
            if not self._proving and self._driver.leader is not None:
                if ticks % SPREAD_ALL_TICKS == 0:
                    self.witness.keep({*self._members(), *self._driver.voters})
                self._greet()
            self._tell(again=ticks % SPREAD_ALL_TICKS == 0)
            if self.witness.changed:
                await self._save()

    def _greet(self) -> None:
        """Introduce this process to the voters that do not know it, or they would ignore its
        vote."""
        for node in sorted(self._driver.voters - self._accepted - self._asking - {self._me}):
            self._asking.add(node)
            self._tasks.begin(self._ask(node), f"ask {node}")

    def _tell(self, *, again: bool) -> None:
        """If this node leads, tell all others how far each voter's log is synced."""
        driver = self._driver
        if not driver.is_leader:
            self._told = None
            return
        seen = driver.followers()
        # A node that has acknowledged nothing in this term may not even have heard of the term.
        marks = {node: seen[node].match for node in sorted(driver.voters) if node in seen and seen[node].match > 0}
        if self._me in driver.voters:
            marks[self._me] = driver.durable[1]
        for node, index in marks.items():
            if node != self._me:
                self.witness.learn(node, driver.term, index)
        runs = {node: self._run if node == self._me else self.witness.accepted(node) for node in marks}
        message = Marks(self._run, driver.term, marks, runs)
        if message == self._told and not again:
            return
        self._told = message
        if again:
            self._told_voters = driver.voters_index
        for node in seen:
            if again or not driver.takes_turns(node):
                self._peers.to(node, Lane.CONSENSUS).notify(MARKS, message)

    async def _save(self) -> None:
        try:
            await self._disk.replace(MARKS_PATH, self.witness.encode(self._cluster))
        except IdunnoError as error:  # tried again each second, but a full disk is logged only once
            self.witness.changed = True
            if self._unsaved != str(error):
                log.warning("could not save what other nodes acknowledged", extra={"problem": str(error)})
            self._unsaved = str(error)
        else:
            self._unsaved = ""
