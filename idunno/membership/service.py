# The detector's two RPCs: a TCP probe, and an exchange of member lists.
#
# Rule 1: both are for nodes only. The caller's certificate says whose list it is.
from __future__ import annotations

from typing import Final

from idunno.base.errors import PermissionDenied
from idunno.base.ids import NodeId
from idunno.membership.detector import Membership
from idunno.membership.tcp_fallback import EXCHANGE_S
from idunno.wire.calls import Call, Empty, Method, Peers, Registrar, Reply, Role

PROBE: Final = Method("membership.probe", Empty, Empty, Role.NODE)
EXCHANGE: Final = Method("membership.exchange", Empty, Empty, Role.NODE)
"""The lists are the bodies: messages.WholeList, both ways."""
PROBE_S: Final = 5.0
"""The detector itself waits for less time. This only ends calls that it does not wait for any
more."""


class OverTcp:
    """The functions that Membership takes as `tcp_probe` and `exchange`. `register` is the other
    end."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers

    async def probe(self, node: NodeId) -> bool:
        """Returns True when the member responds. Raises what the call raises."""
        await self._peers.to(node).call(PROBE, Empty(), timeout_s=PROBE_S)
        return True

    async def exchange(self, node: NodeId, ours: bytes) -> bytes:
        _, theirs = await self._peers.to(node).call_with_body(EXCHANGE, Empty(), timeout_s=EXCHANGE_S, body=ours)
        return theirs


def register(registrar: Registrar, membership: Membership) -> None:
    async def probe(_: Call[Empty]) -> Empty:
        return Empty()

    async def exchange(call: Call[Empty]) -> Reply[Empty]:
        if call.peer.node is None:
            raise PermissionDenied("lists of members are exchanged between nodes only")
        return Reply(Empty(), membership.exchanged(call.peer.node, bytes(call.body)))

    registrar.register(PROBE, probe)
    registrar.register(EXCHANGE, exchange)
