# A gateway without a process of its own: the shipped code runs in the node's loop.
#
# Rule 1: it has no HTTP address. Its requests come from the node, and from other gateways over the
#         simulated network.
# Rule 2: once it has ended, whatever its remaining timers send goes nowhere.
from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any, Final

from idunno.gateway.channels.node_link import NodeLink
from idunno.gateway.process import Process
from idunno.ipc.packets import Bytes
from tests.simulation.fakes.loop import SimLoop
from tests.simulation.fakes.packets import SimPackets

START_S: Final = 0.2
MESSAGES_MAX: Final = 2_000
"""To the node within one second. Clients cause far fewer, so more are a retry without a pause."""


class _ToNode(SimPackets):
    def __init__(self, sock: Any) -> None:
        super().__init__(sock)
        self.is_closed = False
        self._loop: SimLoop = sock.loop
        self._second = self._sent = 0

    def send(self, head: bytes, data: Sequence[Bytes] = (), descriptors: Sequence[int] = (), **more: bool) -> bool:
        second = int(self._loop.time())
        self._second, self._sent = second, self._sent + 1 if second == self._second else 1
        if self._sent == MESSAGES_MAX:  # not raised, because the gateway would catch it
            self._loop.call_exception_handler({"message": f"the gateway spins: {head[:200]!r}"})
        return self.is_closed or super().send(head, data, descriptors, **more)


class SimGateway(Process):
    """The shipped gateway, which ends without ending the test's process."""

    def __init__(self, loop: SimLoop, control: Any, rng: random.Random) -> None:
        self._loop, self._to_node = loop, _ToNode(control)
        link = NodeLink(self._to_node, loop.time, rng)
        super().__init__(loop, link, loop.time)
        link.gateway = self
        self.how = ""
        """How it ended; "": it runs."""
        self._start = loop.call_later(START_S, loop.add_reader, link.fileno(), link.on_readable)

    def exit(self, how: str) -> None:
        if not self.how:
            self.how, self._to_node.is_closed = how, True
            self._start.cancel()
            self._to_node.close()
            self._tasks.cancel()
            self.dispatcher.close()
            self.ended.set()

    def on_node_lost(self) -> None:
        self.exit("exit status 0")

    def fail(self, name: str, error: BaseException) -> None:
        self._loop.call_exception_handler({"message": f"the gateway fails: {name}", "exception": error})


class GatewayChild:
    """ipc.spawn.Child."""

    def __init__(self, gateway: SimGateway) -> None:
        self._gateway = gateway

    async def ended(self) -> str:
        await self._gateway.ended.wait()
        self._gateway.exit("exit status 0")
        return self._gateway.how

    async def kill(self) -> None:
        self._gateway.exit("signal 9 (killed)")
