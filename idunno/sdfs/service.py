# The calls that write files: begin, commit, put-small, abort, delete.
#
# Calls that only read are in file_queries.py.
#
# Rule 1: any node serves any client. It proposes through the coordinator, and asks the leader for
#         what only the leader knows.
# Rule 2: a version is committed only when each of its blocks has a quorum of synced copies on nodes
#         of the roster. The nodes themselves attest the copies (attestation.py); a client's word
#         does not count.
# Rule 3: every call carries the id of its put or request. A repeated call gets the same response,
#         at this node or at another one.
from __future__ import annotations

import logging
import random
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

from idunno.base.errors import (
    WHEN_CUT_OFF,
    Conflict,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    NotReady,
    PermissionDenied,
    Unavailable,
    when_left_out,
)
from idunno.base.ids import BlockId, Index, NodeId, Term, check_file_name
from idunno.base.times import iso_time
from idunno.coordinator.machine_snapshots import Fetch
from idunno.coordinator.ports import Coordination
from idunno.coordinator.state_machine import permissions
from idunno.coordinator.state_machine.reading import may_read_block
from idunno.coordinator.state_machine.schema.commands import AbortPut, BeginPut, CommitPut, DeleteFile, PutSmall
from idunno.coordinator.state_machine.schema.effects import BlocksFreed, Effect
from idunno.coordinator.state_machine.schema.records import SMALL_BYTES_MAX, Block, VersionRecord
from idunno.coordinator.state_machine.schema.results import FileGone, PutDone, PutOpen
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.sdfs.core.api import (
    ABORT,
    BEGIN,
    COMMIT,
    DELETE,
    PUT_SMALL,
    REUSE,
    Abort,
    Begin,
    BeginResponse,
    BlockCopies,
    Commit,
    Delete,
    DeleteResponse,
    FileInfo,
    PutResponse,
    PutSmallFile,
)
from idunno.sdfs.core.block_id import block_id, check_block_id
from idunno.sdfs.core.config import FILE_BLOCKS_MAX, SdfsConfig
from idunno.sdfs.core.messages import Inventory
from idunno.sdfs.core.write_quorum import check_acknowledged, check_links, check_reachable, put_response, quorum
from idunno.sdfs.leader.leader import Leading
from idunno.sdfs.node.attestation import Witness
from idunno.sdfs.node.block_finder import Where
from idunno.sdfs.node.file_queries import Views
from idunno.sdfs.node.leader_orders import Orders
from idunno.sdfs.node.private_files import reuse
from idunno.sdfs.node.trash_and_retention import Keeping
from idunno.sdfs.small.scrub import SmallScrubber
from idunno.sdfs.small.store import SmallStore
from idunno.sdfs.store.blocks import BlockStore
from idunno.sdfs.store.scrub import Scrubber
from idunno.sdfs.store.sweep import Sweeper
from idunno.wire.calls import Actor, Call, Empty, Peers, Registrar, Role, left_s

log = logging.getLogger("idunno.sdfs")


class FileService:
    """This node's `file.*` handlers (`leading` has the leader's), and checks for DataNode."""

    def __init__(
        self,
        me: NodeId,
        coordinator: Coordination,
        blocks: BlockStore,
        small: SmallStore,
        peers: Peers,
        *,
        config: SdfsConfig,
        rng: random.Random,
        fetch: Fetch,
        link_problem: Callable[[NodeId], str] = lambda node: "",
    ) -> None:
        """`fetch` gets small contents from other nodes. `link_problem` says why a node's link takes
        no data, or ""."""
        self._link_problem = link_problem
        self._me, self._coordinator, self._small = me, coordinator, small
        self._where = Where(me, coordinator, peers)
        self._views = Views(me, coordinator, blocks, small, peers, self._where)
        self.witness = Witness(me, blocks, peers)
        self.leading = Leading(
            me, coordinator, peers, config=config, is_small=small.__contains__, link_problem=link_problem
        )
        self.orders = Orders(me, coordinator, blocks, peers, config=config)
        self.sweeper = Sweeper(coordinator, blocks, config=config, kept_elsewhere=self._where.kept_elsewhere)
        self.scrubber = Scrubber(blocks, SmallScrubber(small, coordinator, fetch), rng, config=config)
        self._keeping = Keeping(me, coordinator, peers, self.scrubber.begin, config=config)

    def register(self, registrar: Registrar) -> None:
        registrar.register(BEGIN, self.begin)
        registrar.register(COMMIT, self.commit)
        registrar.register(PUT_SMALL, self.put_small)
        registrar.register(ABORT, self.abort)
        registrar.register(DELETE, self.delete)
        registrar.register(REUSE, partial(reuse, self._coordinator, self._where))
        self._views.register(registrar)
        self.leading.register(registrar)
        self.orders.register(registrar)
        self.witness.register(registrar)
        self._keeping.register(registrar)

    def start(self) -> None:
        """Call this after the block store is open."""
        self.leading.start()
        self.sweeper.start()
        self.scrubber.start()

    async def stop(self) -> None:
        await self.scrubber.stop()
        await self.sweeper.stop()
        await self.leading.stop()

    def follow(self, index: Index, effect: Effect) -> None:
        """For Applier.subscribe."""
        if isinstance(effect, BlocksFreed):
            self.sweeper.freed(effect.blocks)
        self.leading.follow(effect)

    def role_changed(self, is_leader: bool, term: Term) -> None:
        """For RaftDriver.on_role."""
        self.leading.role_changed(is_leader, term)

    # -- for DataNode ------------------------------------------------------------------------------

    async def may_write(self, put: str, actor: Actor) -> None:
        """Raises Conflict when the put is not open, PermissionDenied when another user owns it."""
        open_put = self._coordinator.machine.namespace.open_put(put)
        if open_put is None:  # the node that handled `begin` may have applied more of the log
            open_put = (await self._coordinator.read(5.0)).namespace.open_put(put)
        if open_put is None:
            raise Conflict(f"put {put[:80]} is not open: it was aborted, committed, or never begun")
        if open_put.owner != actor.name and not actor.may(Role.ADMIN):
            raise PermissionDenied(f"put {put} belongs to {open_put.owner}")

    async def may_read(self, block: BlockId, user: Actor) -> None:
        """Raises PermissionDenied when nothing that the user may read refers to the block."""
        if may_read_block(block, user, self._coordinator.machine):
            return
        # The node that named the block may have applied more of the log than this one.
        machine = await self._coordinator.read(5.0)
        if may_read_block(block, user, machine):
            return
        # A client reads its own blocks back when a commit needs more copies of them. That is
        # allowed when the user sent the block through this node, or when no file has it: then
        # nobody else knows its name yet.
        mine = [put.put for put in machine.namespace.open_puts() if put.owner == user.name]
        # The response to `stat` carries small contents, so nobody has to read them as blocks.
        unknown = block not in machine.references and block not in self._small
        if (mine and unknown) or any(self.witness.knows(put, block) for put in mine):
            return
        raise PermissionDenied(f"block {block[:16]} belongs to no file that {user.name} may see; see `idunno ls`")

    def must_show(self, block: BlockId, actor: Actor) -> bool:
        """Whether this actor must send the block's content to use it in a file.

        Its name is not enough when files refer to the block that the actor may not read.
        """
        machine = self._coordinator.machine
        if actor.role is not Role.USER or block not in machine.references:
            return False
        return not may_read_block(block, actor, machine)

    async def locate(self, block: BlockId) -> list[NodeId]:
        return await self._where.locate(block)

    async def report(self, leader: NodeId, page: Inventory) -> None:
        await self._where.report(leader, page)

    # -- writing -----------------------------------------------------------------------------------

    def _check_link(self, call: Call[Any]) -> None:
        """Refuse a put that could not leave this node. Only a client elsewhere may do better at
        another one."""
        if why := self._link_problem(self._me):
            refusal = Exhausted if call.peer.local else Unavailable
            raise refusal(f"node {self._coordinator.machine.roster.name(self._me)}: {why}; {WHEN_CUT_OFF}")

    async def begin(self, call: Call[Begin]) -> BeginResponse:
        request = call.request
        check_file_name(request.name, system=request.system)
        check_count(request.claimed)
        self._check_link(call)
        node = self._me if call.actor.role is Role.NODE else None
        command = BeginPut(request.put, request.name, request.if_version, node)
        opened, _ = await self._coordinator.propose(
            command, actor=call.actor, request=request.put, timeout_s=left_s(call)
        )
        assert isinstance(opened, PutOpen)
        if (record := opened.committed) is not None:
            committed = FileInfo(
                request.name, record.version, record.size, iso_time(record.created_ms), record.owner, _uncounted(record)
            )
            return BeginResponse(0, [], [], self._coordinator.driver.term, committed)
        placed = await self._where.place(request.put, request.size, left_s(call))
        if not placed.replicas:
            reasons = "; ".join(placed.left_out) or "there are no nodes"
            raise Exhausted(f"no node can take {request.size or 0:,} bytes: {reasons}{when_left_out(reasons)}")
        proven: list[BlockCopies] = []
        if request.claimed:
            roster = self._coordinator.machine.roster
            found = await self.witness.proven(
                request.put,
                request.claimed,
                roster,
                left_s(call) / 2,
                heard_only={b.block for b in request.claimed if self.must_show(b.block, call.actor)},
            )
            proven = [BlockCopies(b.block, b.size, found[b.block]) for b in request.claimed]
        return BeginResponse(
            placed.quorum,
            placed.replicas,
            placed.spares,
            placed.term,
            left_out=placed.left_out,
            proven=proven,
            next_step=placed.next_step,
            entry=self._coordinator.machine.roster.name(self._me),
        )

    async def commit(self, call: Call[Commit]) -> PutResponse:
        request = call.request
        check_count(request.blocks)
        machine = await self._coordinator.read(left_s(call))
        made_before = machine.namespace.made(request.put) is not None
        needed = quorum(machine.roster, request.write_quorum)
        blocks = tuple(Block(block.block, block.size) for block in request.blocks)
        command = CommitPut(request.put, request.name, request.size, blocks)
        permissions.check(command, call.actor, machine)  # before any other node is asked
        if machine.namespace.open_put(request.put) is None and not made_before:
            raise Conflict(f"put {request.put[:80]} is not open: it was aborted, or never begun")
        left_out: list[str] = []
        if not made_before:
            copies = await self.witness.proven(
                request.put,
                request.blocks,
                machine.roster,
                # The rest is for the command, or for a refusal to reach the client.
                left_s(call) / 2,
                heard_only={b.block for b in request.blocks if self.must_show(b.block, call.actor)},
            )
            fewest = _fewest(copies)
            if fewest < needed and request.write_quorum is None:
                short = [block for block in request.blocks if len(copies[block.block]) < needed]
                has_room, left_out = await self._room_for(request.put, short, copies, left_s(call))
                if not has_room:
                    needed = quorum(machine.roster, full=machine.roster.present)
            if fewest < needed:
                raise NotReady(f"{request.name}: a block has {fewest} copies, {needed} are needed: begin the put again")
        done, _ = await self._coordinator.propose(
            command, actor=call.actor, request=request.put, timeout_s=left_s(call)
        )
        assert isinstance(done, PutDone)
        if made_before:  # the copies were proven then, so the response may repeat the client's claim
            copies = _claimed(request.blocks, machine.roster)
            if _fewest(copies) == 0:
                # An earlier process of the client made the put: it knows no holders.
                copies, _ = await self._where.known(list(copies), left_s(call))
        else:
            self.witness.forget(request.put)
            await self._tell_leader([BlockCopies(b.block, b.size, copies[b.block]) for b in request.blocks], call)
        holders = [machine.roster.name(node) for node in _by_share(copies)]
        return put_response(
            machine.roster, done.name, done.version, done.size, len(blocks), holders, _fewest(copies), left_out
        )

    async def _room_for(
        self, put: str, short: list[BlockCopies], copies: Mapping[BlockId, Collection[NodeId]], timeout_s: float
    ) -> tuple[bool, list[str]]:
        """Return (has_room, left_out), as the leader sees it.

        `has_room`: a node that lacks some of these blocks could take all of them. `left_out`: the
        nodes that can take none, with reasons.
        """
        placed = await self._where.place(put, sum(block.size for block in short), timeout_s)
        able = {replica.node for replica in (*placed.replicas, *placed.spares)}
        return any(able.difference(copies[block.block]) for block in short), placed.left_out

    async def _tell_leader(self, blocks: list[BlockCopies], call: Call[Commit]) -> None:
        try:
            await self._where.copied(blocks, min(1.0, left_s(call)))
        except IdunnoError as error:
            # This is only a hint: the nodes report their copies within moments.
            log.info("leader not told of copies", extra={"put": call.request.put, "error": str(error)})

    async def put_small(self, call: Call[PutSmallFile]) -> PutResponse:
        request, content = call.request, bytes(call.body)
        check_file_name(request.name, system=request.system)
        if len(content) > SMALL_BYTES_MAX:
            raise InvalidArgument(
                f"{len(content)} bytes are too many for a small file, which has at most "
                f"{SMALL_BYTES_MAX}; put them as blocks"
            )
        self._small.check_room()
        self._check_link(call)
        roster = self._coordinator.machine.roster
        check_links(roster, self._link_problem, request.write_quorum)
        if quorum(roster, request.write_quorum) > roster.present:
            # A node that has just started does not know yet which members are present. Refuse only
            # after a read that is up to date.
            roster = (await self._coordinator.read(left_s(call))).roster
            check_reachable(roster, quorum(roster, request.write_quorum))
        command = PutSmall(request.put, request.name, block_id(content), content, request.if_version)
        done, copies = await self._coordinator.propose(
            command, actor=call.actor, request=request.put, timeout_s=left_s(call)
        )
        assert isinstance(done, PutDone)
        roster = self._coordinator.machine.roster
        check_acknowledged(roster, request.name, copies, request.write_quorum)
        # Every node gets the log entry, and `copies` of them have synced it by now. Raft does not
        # say which ones, so the response names nodes that are present, this one first.
        present = [n for n in roster.nodes() if n.presence == "present"]
        mine = [n.name for n in present if n.node == self._me]
        others = [n.name for n in present if n.node != self._me]
        return put_response(roster, done.name, done.version, done.size, 1, (mine + others)[:copies], copies)

    async def abort(self, call: Call[Abort]) -> Empty:
        command = AbortPut(call.request.put, call.request.reason)
        await self._coordinator.propose(command, actor=call.actor, request=call.request.put, timeout_s=left_s(call))
        return Empty()

    async def delete(self, call: Call[Delete]) -> DeleteResponse:
        command = DeleteFile(call.request.name)
        gone, _ = await self._coordinator.propose(
            command, actor=call.actor, request=call.request.request, timeout_s=left_s(call)
        )
        assert isinstance(gone, FileGone)
        return DeleteResponse(gone.name, gone.versions)


def check_count(blocks: list[BlockCopies]) -> None:
    """Raises InvalidArgument."""
    if len(blocks) > FILE_BLOCKS_MAX:
        raise InvalidArgument(
            f"{len(blocks)} blocks are too many for a file, which has at most {FILE_BLOCKS_MAX}; put it in parts"
        )


def _claimed(blocks: list[BlockCopies], roster: Roster) -> dict[BlockId, list[NodeId]]:
    return {
        check_block_id(block.block): [node for node in dict.fromkeys(block.nodes) if roster.find(node) is not None]
        for block in blocks
    }


def _fewest(copies: dict[BlockId, list[NodeId]]) -> int:
    return min((len(nodes) for nodes in copies.values()), default=0)


def _uncounted(record: VersionRecord) -> list[BlockCopies]:
    """A version's blocks, without the nodes that hold them."""
    return [BlockCopies(block.block, block.size, []) for block in record.blocks]


def _by_share(copies: dict[BlockId, list[NodeId]]) -> list[NodeId]:
    """The nodes that hold any of the blocks. Those that hold the most come first."""
    share: dict[NodeId, int] = {}
    for nodes in copies.values():
        for node in nodes:
            share[node] = share.get(node, 0) + 1
    return sorted(share, key=lambda node: (-share[node], node))
