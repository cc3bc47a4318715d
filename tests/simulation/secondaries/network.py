"""What lies between the machines: streams, and the log with the real state machine."""

from __future__ import annotations

import heapq
import random
from collections import deque
from dataclasses import dataclass, field

from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION
from idunno.models.hosted.config import ModelConfig
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import ADMIN, N2, SYSTEM, World, genesis, node, user

LOG = "log"
"""The end of a cut that stands for the quorum."""


class Log:
    """`record` is the volume as of the last entry."""

    def __init__(self, rng: random.Random) -> None:
        self._rng, self._state = rng, World(begun=False)
        self._state.do(genesis(nodes=1), SYSTEM)
        self._state.do(c.RaiseVersion(STATE_MACHINE_VERSION), ADMIN)
        self._state.do(c.AddUser(user("alice"), "t-user"), SYSTEM)
        for number in (2, 3, 4):
            self._state.do(c.AddNode(node(number), "t-node"), SYSTEM)
            self._state.do(c.SetPresence(node(number).node, "present", 1, ""), SYSTEM)
        self._state.do(SetConfig("m", ModelConfig(volumes=("data",))))
        self._state.deploy("m", assign=(N2,))
        self.machine = self._state.machine
        self.record = self.machine.volumes.get("m")
        self.in_flight = []
        self.delay_max_s = 0.1
        self.apply(v.OpenVolume("m", self.record.id, self.record.epoch), self.record.holder)

    def propose(self, command, by, now_s: float) -> None:
        """It may be lost, late, or applied twice, also after its proposer has died."""
        for _ in range(self._rng.choices((0, 1, 2), (1, 17, 2))[0]):
            at_s = now_s + self._rng.uniform(0, self.delay_max_s)
            heapq.heappush(self.in_flight, (at_s, self._rng.random(), command, by))

    def is_dropping(self) -> bool:
        """Whether a drop of the present pairing is in flight."""
        drops = (command for _, _, command, _ in self.in_flight if isinstance(command, v.DropSecondary))
        return any((one.epoch, one.pairing) == (self.record.epoch, self.record.pairing) for one in drops)

    def tick(self, now_s: float) -> None:
        while self.in_flight and self.in_flight[0][0] <= now_s:
            self.apply(*heapq.heappop(self.in_flight)[2:])

    def apply(self, command, by) -> None:
        self._state.apply(command, Actor(by, Role.NODE))
        self.record = self.machine.volumes.get("m")


@dataclass
class Link:
    """One connection. A cut delays its messages, and keeps their order."""

    holder: str
    secondary: str
    batches: deque = field(default_factory=deque)  # None is the end of the connection
    acknowledgements: deque = field(default_factory=deque)
