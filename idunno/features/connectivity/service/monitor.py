"""Gathers the broken links at the leader, and takes the nodes to blame out of service."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import IdunnoError, NotLeader
from idunno.base.ids import NodeId, Term
from idunno.base.tasks import Tasks, is_set_within
from idunno.consensus.driver import RaftDriver
from idunno.coordinator.api import Attention
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.features.connectivity import core
from idunno.features.connectivity.api import PROBE_LINK, respond_to_probe
from idunno.features.connectivity.service.prober import PEERS_MAX, Prober
from idunno.membership.core.messages import MemberView
from idunno.wire.calls import Call, Method, Registrar, Role
from idunno.wire.peers import PeerPool

log = logging.getLogger("idunno.node")

REPORT_S: Final = 3.0
"""Between reports while a link is broken, and the timeout of one."""
STALE_S: Final = 40.0
"""A report lasts longer than TCP takes to give up a stuck connection."""


class BrokenLinks(msgspec.Struct, frozen=True):
    peers: list[NodeId]


class Verdict(msgspec.Struct, frozen=True):
    is_blamed: bool


REPORT_LINKS: Final = Method("link.report", BrokenLinks, Verdict, Role.NODE)


class LinkMonitor:
    """What this node knows of broken links: its own, and on the leader those of all nodes."""

    def __init__(
        self,
        driver: RaftDriver,
        machine: ClusterStateMachine,
        members: Callable[[], list[MemberView]],
        peers: PeerPool,
        registrar: Registrar,
        slowdown: int,
    ) -> None:
        self._me, self._driver, self._machine, self._members, self._peers = driver.me, driver, machine, members, peers
        self._has_news = asyncio.Event()
        self._prober = Prober(self._me, members, peers, self._has_news.set, slowdown)
        self._reports: dict[NodeId, tuple[list[NodeId], float]] = {}  # each with the time when it is stale
        self._blamed: dict[NodeId, list[NodeId]] = {}
        self._is_blamed_by_leader = False
        peers.stalled.append(self._prober.doubt)
        self._leader_changed_s = 0.0
        driver.on_leader.append(self._leader_changed)
        registrar.register(PROBE_LINK, respond_to_probe)
        registrar.register(REPORT_LINKS, self._take_report)

    def start(self, tasks: Tasks) -> None:
        tasks.begin(self._prober.run(), "probes of links")
        tasks.begin(self._report_for_ever(), "reports of links")

    def problem(self, node: NodeId) -> str:
        """Why the node can take no data; "" if it can."""
        peers = self._blamed.get(node)
        return core.problem_of(self._names(peers)) if peers else ""

    def problems(self) -> list[Attention]:
        name = self._machine.roster.name
        return [core.broken_link(name(node), self._names(peers)) for node, peers in self._blamed.items()]

    def view(self, members: list[MemberView]) -> list[MemberView]:
        """The members, with those marked as failed without which the cluster goes on."""
        if not self._goes_on_without_blamed():
            return members
        failing = self._blamed.keys() - {self._me}  # a leader hands over first
        return [
            replace(one, state="failed", reason=self.problem(one.node)) if one.node in failing else one
            for one in members
        ]

    def _leader_changed(self, leader: NodeId | None, term: Term) -> None:
        self._leader_changed_s = asyncio.get_running_loop().time()
        self._has_news.set()

    def _names(self, nodes: list[NodeId]) -> list[str]:
        return sorted(map(self._machine.roster.name, nodes))

    def _alive(self) -> set[NodeId]:
        return {one.node for one in self._members() if one.is_alive}

    def _goes_on_without_blamed(self) -> bool:
        size = self._machine.roster.size
        return bool(self._blamed) and core.may_fail(self._blamed, alive=len(self._alive()), size=size)

    def _judge(self) -> None:
        now_s, alive = asyncio.get_running_loop().time(), self._alive()
        self._reports = {node: one for node, one in self._reports.items() if self._driver.is_leader and now_s < one[1]}
        links = [(node, peer) for node, (peers, _) in self._reports.items() for peer in peers]
        links += [(self._me, peer) for peer in self._prober.broken]
        links = [link for link in links if alive.issuperset(link)]
        self._blamed = core.blame(links, alive=len(alive), before=self._blamed, leader=self._driver.leader)
        # Where the cluster cannot do without the other end, as with two nodes, no verdict may come.
        if links and not self._driver.is_leader and (self._is_blamed_by_leader or not self._goes_on_without_blamed()):
            self._blamed = {self._me: [peer for _, peer in links]}

    async def _take_report(self, call: Call[BrokenLinks]) -> Verdict:
        sender = call.peer.node
        if not self._driver.is_leader or sender is None:
            raise NotLeader(f"{self._me} is not the leader")
        peers = [peer for peer in call.request.peers[:PEERS_MAX] if peer != sender]
        self._reports[sender] = (peers, asyncio.get_running_loop().time() + STALE_S)
        self._judge()
        self._has_news.set()
        return Verdict(sender in self._blamed)

    async def _report_for_ever(self) -> None:
        reported: list[NodeId] = []
        while True:
            is_quiet = not (reported or self._prober.broken or self._reports or self._blamed)
            await is_set_within(self._has_news, None if is_quiet else REPORT_S)
            self._has_news.clear()
            self._judge()
            leader, broken = self._driver.leader, self._prober.broken
            if leader == self._me:
                reported = []
                await self._hand_over_if_blamed()
            elif leader is not None and (broken or reported) and await self._report(leader, broken):
                reported = broken

    async def _report(self, leader: NodeId, broken: list[NodeId]) -> bool:
        try:
            verdict = await self._peers.to(leader).call(REPORT_LINKS, BrokenLinks(broken), timeout_s=REPORT_S)
        except IdunnoError as error:
            log.info("broken links not reported", extra={"leader": leader, "error": str(error)})
            return False
        self._is_blamed_by_leader = verdict.is_blamed
        self._judge()
        return True

    async def _hand_over_if_blamed(self) -> None:
        # Until the others have reported, a new leader knows only its own probes. If all links are
        # broken, each would blame itself and hand over at once.
        has_heard_all = asyncio.get_running_loop().time() - self._leader_changed_s >= REPORT_S
        if has_heard_all and self._me in self._blamed and self._goes_on_without_blamed():
            log.warning("the leader hands over", extra={"problem": self.problem(self._me)})
            await self._driver.hand_over()
