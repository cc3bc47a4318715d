"""The parts of a node that its services share. node/parts.py builds them."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass

import msgspec

from idunno.base.disk import Disk
from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.consensus.driver import RaftDriver
from idunno.coordinator.applier import Applier
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.membership.core.messages import MemberView
from idunno.sdfs.client.file_client import FileClient
from idunno.sdfs.core.block_id import Offload
from idunno.wire.calls import Method, Peers
from idunno.wire.fan_out import ask_all
from idunno.wire.server import Server
from idunno.worker.hosting.channels import ProcessChannels


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeContext:
    """The node that a service runs in: its identity, its view of the cluster, and its I/O."""

    id: NodeId
    name: str
    boot: int
    cluster: Coordinator
    driver: RaftDriver
    machine: ClusterStateMachine
    applier: Applier
    members: Callable[[], list[MemberView]]  # as the failure detector sees them
    peers: Peers
    server: Server
    files: FileClient  # the store, with the rights of a node
    channels: ProcessChannels  # to the model processes on this node
    disk: Disk
    offload: Offload
    now_ms: Callable[[], int]  # state machine time
    wall_ms: Callable[[], int]  # this machine's clock
    rng: random.Random
    random_bytes: Callable[[int], bytes]  # for keys and nonces

    def now_s(self) -> float:
        """State machine time, in seconds."""
        return self.now_ms() / 1000

    async def call_all[Q: msgspec.Struct, A: msgspec.Struct](
        self, nodes: Iterable[NodeId], method: Method[Q, A], request: Q, *, timeout_s: float
    ) -> tuple[dict[NodeId, A], dict[NodeId, IdunnoError]]:
        """Send the same request to these nodes at once. Returns their responses, and the errors."""
        return await ask_all(nodes, lambda node: self.peers.to(node).call(method, request, timeout_s=timeout_s))
