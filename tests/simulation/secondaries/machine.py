"""One machine, with thin shells around the shipped roles and leases. A volume's files are a list of
writes, so a position is their count."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from idunno.coordinator.state_machine.schema.volumes import DropSecondary
from idunno.sandbox.secondary.leases import HolderEnd, SecondaryEnd
from idunno.worker.secondaries.choosing import Candidate, Chooser
from idunno.worker.secondaries.roles import Act, HolderRole, Pairing, SecondaryRole, may_lack_writes, pairing_of
from tests.simulation.secondaries.network import LOG, Link

if TYPE_CHECKING:
    from tests.simulation.secondaries.world import World

BATCH_WRITES = 40
REPEAT_S = 0.5
STOP_S = 25.0


@dataclass
class Folder:
    writes: list[int] = field(default_factory=list)
    synced: int = 0
    paired_boot: str = ""
    is_sealed: bool = False
    has_receiver: bool = False  # which has run since the stream began

    def sync(self) -> None:
        self.synced = len(self.writes)


class Machine:
    """Its folders outlast a run of its node. The rest does not."""

    def __init__(self, world: World, node: str) -> None:
        self.world, self.node = world, node
        self.held: dict[int, Folder] = {}  # by epoch
        self.received: dict[Pairing, Folder] = {}
        self.is_up = self.is_paused = False
        self.boot, self._booted_s, self._rate = "first", -100.0, world.rng.uniform(0.99, 1.01)
        self.holder: Holder | None = None
        self.secondaries: dict[Pairing, Secondary] = {}
        self.stops_at_s = math.inf
        self.record = None  # as far as it has read the log in this run
        self._proposed_s: dict[object, float] = {}

    @property
    def now_s(self) -> float:
        return (self.world.now_s - self._booted_s) * self._rate

    @property
    def now_ns(self) -> int:
        return round(self.now_s * 1e9)

    @property
    def runs(self) -> bool:
        return self.is_up and not self.is_paused

    def start(self) -> None:
        self.is_up = True

    def kill(self, *, closes: bool = True) -> None:
        """`closes`: the kernel still ends its connections."""
        for part in (self.holder, *self.secondaries.values()):
            if part is not None and closes:
                part.disconnect()
        for folder in self.received.values():
            folder.has_receiver = False
        self.is_up, self.is_paused, self.stops_at_s = False, False, math.inf
        self.holder, self.secondaries, self.record = None, {}, None

    def lose_power(self) -> None:
        self.kill(closes=False)
        self.boot, self._booted_s = f"at {self.world.now_s}", self.world.now_s
        for folder in (*self.held.values(), *self.received.values()):
            del folder.writes[folder.synced :]

    def begin_stop(self) -> None:
        self.stops_at_s = self.world.now_s + STOP_S
        if self.holder is not None:
            self.holder.begin_stop()
        for secondary in self.secondaries.values():
            secondary.role.leave()

    def propose(self, command) -> None:
        if self.world.reaches(self.node, LOG) and self.world.now_s >= self._proposed_s.get(command, 0):
            self._proposed_s[command] = self.world.now_s + REPEAT_S
            self.world.log.propose(command, self.node, self.world.now_s)

    def accept(self, link: Link, pairing: Pairing) -> bool:
        if self.record is None or self.stops_at_s < math.inf or not self.read():
            return False
        self.received[pairing] = Folder(has_receiver=True)
        self.secondaries[pairing] = Secondary(self, SecondaryRole(self.node, pairing), link)
        return True

    def tick(self) -> None:
        if self.record is None:
            if not self.read():
                return
            for pairing, folder in self.received.items():
                self._recover(pairing, is_sealed=folder.is_sealed)
        elif self.world.rng.random() < 0.5:
            self.read()
        if self.record.secondary == self.node and pairing_of(self.record) not in self.secondaries:
            self._recover(pairing_of(self.record), is_sealed=False)
        for secondary in list(self.secondaries.values()):
            secondary.tick()
        self._hold()
        if self.stops_at_s < math.inf:
            self._go_on_stopping()

    def read(self) -> bool:
        if can_read := self.world.reaches(self.node, LOG) and self.world.reaches(LOG, self.node):
            self.record = self.world.log.record
        return can_read

    def _recover(self, pairing: Pairing, *, is_sealed: bool) -> None:
        role = SecondaryRole.after_restart(self.node, pairing, self.now_s, is_sealed=is_sealed)
        self.secondaries[pairing] = Secondary(self, role, None)

    def _hold(self) -> None:
        """There is no lease of the log here, so only that of the stream fences an old holder."""
        if self.holder is not None and self.holder.epoch != self.record.epoch:
            self.holder.disconnect()
            self.holder = None
        if self.holder is None and self.record.holder == self.node and self.stops_at_s == math.inf:
            self.holder = Holder(self)
        if self.holder is not None:
            self.holder.tick()

    def _go_on_stopping(self) -> None:
        is_done = not self.secondaries and (self.holder is None or self.holder.role.is_alone)
        if is_done or self.world.now_s >= self.stops_at_s:
            if self.holder is not None:
                self.holder.end_stop()
            self.kill()


class Holder:
    """The app with its gate, the sender, and the node's part."""

    def __init__(self, machine: Machine) -> None:
        self._machine, self._world, self.epoch = machine, machine.world, machine.record.epoch
        self._folder = machine.held.get(self.epoch)
        paired_boot = self._folder.paired_boot if self._folder else ""
        lacks = may_lack_writes(paired_boot, machine.boot, has_folder=self._folder is not None)
        self.role, self._end, self._chooser = HolderRole(machine.record, may_lack_writes=lacks), HolderEnd(), Chooser()
        self.link: Link | None = None
        self._sent, self._is_stopping = 0, False
        self._outputs = []  # the mark of each, and what the client does with it

    def tick(self) -> None:
        self._follow_role()
        if self._folder is None:
            return
        if self.role.is_alone and not self._is_stopping:
            self._pair()
        if self.role.may_run and not self._is_stopping:
            self._serve()
        if self._end.is_open:
            self._stream()
        while self._outputs and self._end.lets_out(self._outputs[0][0], self._machine.now_ns):
            self._outputs.pop(0)[1]()

    def begin_stop(self) -> None:
        self._is_stopping, self._outputs = True, []
        if self.role.is_paired:
            self.role.hand_over(self._machine.now_s)
        else:
            self.role.drop("its holder stops")

    def end_stop(self) -> None:
        if self._folder is not None and not self.role.may_lack_writes:
            self._folder.sync()
            self._folder.paired_boot = ""

    def disconnect(self) -> None:
        if self.link is not None:
            self.link.batches.append(None)
            self.link = None

    def _follow_role(self) -> None:
        step = self.role.step(self._machine.record, self._machine.now_s)
        if step is Act.GO_ALONE:
            self.disconnect()
            self._end.close()
        elif step is not None and (not isinstance(step, DropSecondary) or self._machine.read()):
            self._machine.propose(step)

    def _pair(self) -> None:
        machine, world = self._machine, self._world
        others = [Candidate(one, one) for one in world.members() if one != machine.node]
        if (node := self._chooser.choose(others, machine.now_s).node) is None:
            return
        link = Link(machine.node, node)
        if not (world.sees(machine.node, node) and world.machines[node].accept(link, pairing_of(machine.record))):
            self._chooser.on_failed(node, "it does not respond", machine.now_s)
            return
        self._folder.paired_boot, self.link, self._sent = machine.boot, link, 0
        self.role.pair(machine.record, node)
        self._end.open(machine.now_ns)

    def _serve(self) -> None:
        clients, writes, dice = self._world.clients, self._folder.writes, self._world.rng.random()
        if dice < 0.2 and clients.only_read != self._machine.node:
            self._outputs.append((len(writes) + 1, clients.write(self.epoch, writes)))
        elif dice < 0.7:
            self._outputs.append((len(writes), clients.read(writes)))
        elif dice < 0.71:
            self._folder.sync()

    def _stream(self) -> None:
        machine, end, link, writes = self._machine, self._end, self.link, self._folder.writes
        while link.acknowledgements and self._world.reaches(link.secondary, link.holder):
            if link.acknowledgements.popleft() is None:
                return self._break("the connection has ended")
            end.acknowledged(machine.now_ns)
        if machine.now_ns >= end.deadline_ns:
            return self._break("it is silent")
        if len(writes) - self._sent < BATCH_WRITES:
            end.begin_waiting(len(writes))
        if end.is_filled:
            self.role.on_filled()
        if len(end.in_flight) < 2 and (self._sent < len(writes) or machine.now_ns >= end.heartbeat_ns):
            batch = writes[self._sent : self._sent + BATCH_WRITES]
            self._sent += len(batch)
            end.sent(self._sent, machine.now_ns)
            link.batches.append(batch)
        return None

    def _break(self, why: str) -> None:
        self._chooser.on_failed(self.link.secondary, why, self._machine.now_s)
        self.disconnect()
        self._end.fail()
        self.role.drop(why)


class Secondary:
    """The receiver, and the node's part."""

    def __init__(self, machine: Machine, role: SecondaryRole, link: Link | None) -> None:
        self._machine, self._world, self.role, self.link = machine, machine.world, role, link
        self._folder, self._end = machine.received.get(role.pairing), SecondaryEnd(machine.now_ns)
        self._synced_at_s = math.inf

    def tick(self) -> None:
        machine = self._machine
        self._receive()
        if machine.now_s >= self._synced_at_s:
            self._synced_at_s = math.inf
            self._folder.sync()
            self.role.on_stopped(self._end.lease_end_ns)
            self._folder.is_sealed = self.role.is_stopped
        is_alive = self._world.seems_alive(machine.record.holder, to=machine.node)
        match step := self.role.step(machine.record, machine.now_s, is_holder_alive=is_alive):
            case Act.STOP:
                self._end.stop()
                self.disconnect()
                self._synced_at_s = machine.now_s + self._world.rng.uniform(0, 0.5)
            case Act.DISCARD | Act.TAKE_OVER:
                self.disconnect()
                del machine.secondaries[self.role.pairing]
                machine.received.pop(self.role.pairing, None)
                if step is Act.TAKE_OVER and self._folder is not None:
                    machine.held[machine.record.epoch] = self._folder
            case None:
                pass
            case _:
                machine.propose(step)

    def disconnect(self) -> None:
        if self.link is not None:
            self.link.acknowledgements.append(None)
            self.link = None
            self.role.on_silent(self._machine.now_s)

    def _receive(self) -> None:
        machine = self._machine
        while (link := self.link) and link.batches and self._world.reaches(link.holder, link.secondary):
            if (batch := link.batches.popleft()) is None:
                self.disconnect()
            elif self._end.grant(machine.now_ns):
                self._folder.writes += batch
                link.acknowledgements.append(True)
                self.role.on_heard()
        if machine.now_ns >= self._end.silent_ns:
            self.role.on_silent(machine.now_s)
