"""Four machines with one volume, its clients, and the faults (decision 126)."""

from __future__ import annotations

import random
from collections import Counter

from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.volumes import VolumeRecord
from idunno.worker.secondaries.roles import pairing_of
from tests.simulation.secondaries.machine import Folder, Machine
from tests.simulation.secondaries.network import LOG, Log

TICK_S = 0.05
SUSPICION_S = 2.0
RECOVERY_S = 15.0
"""From one fault of a volume with a secondary until it serves, while the fault lasts."""
HEALING_S = 45.0
"""From the end of all faults until it serves, with a secondary."""


class Violation(AssertionError):
    def __init__(self, kind: str, detail: object) -> None:
        super().__init__(f"{kind}: {detail}")
        self.kind = kind


LOST, TWO_WRITERS, STALE, DOWN = "a lost write", "two writers", "a stale read", "no service"


class Clients:
    """Each request returns what happens when its response leaves the gate."""

    def __init__(self, world: World) -> None:
        self._world, self._writes, self._epoch = world, 0, 0
        self.acknowledged: set[int] = set()
        self.wrote_s = 0.0
        self.only_read: str | None = None  # on that machine, since one write would shut its gate

    def write(self, epoch: int, writes: list[int]):
        self._writes = write = self._writes + 1
        writes.append(write)

        def on_response() -> None:
            if epoch < self._epoch:
                raise Violation(TWO_WRITERS, f"epoch {epoch} acknowledges after epoch {self._epoch}")
            self._epoch, self.wrote_s = epoch, self._world.now_s
            self.acknowledged.add(write)

        return on_response

    def read(self, writes: list[int]):
        missing, is_holder = self.acknowledged.difference(writes), writes is self._world.current_writes()

        def on_response() -> None:
            if missing:
                raise Violation(LOST if is_holder else STALE, sorted(missing))

        return on_response


class World:
    def __init__(self, seed: int) -> None:
        self.rng, self.now_s = random.Random(seed), 0.0
        self.log, self.clients = Log(self.rng), Clients(self)
        self.machines = {node: Machine(self, node) for node in self.members()}
        self.machines[self.log.record.holder].held[self.log.record.epoch] = Folder()
        self.faults: Counter[str] = Counter()
        self._cuts: set[tuple[str, str]] = set()
        self._seen_s: dict[tuple[str, str], float] = {}
        self._is_suspicious = False

    def members(self) -> list[str]:
        return [one.node for one in self.log.machine.roster.nodes()]

    def reaches(self, source: str, target: str) -> bool:
        return (source, target) not in self._cuts

    def sees(self, node: str, other: str) -> bool:
        return self.machines[other].runs and self.reaches(node, other) and self.reaches(other, node)

    def seems_alive(self, node: str, *, to: str) -> bool:
        """Membership is late, and may be wrong."""
        if self.sees(to, node):
            self._seen_s[to, node] = self.now_s
        return not self._is_suspicious and self.now_s < self._seen_s.get((to, node), 0) + SUSPICION_S

    def current_writes(self) -> list[int] | None:
        folder = self._holders_folder(self.log.record)
        return None if folder is None else folder.writes

    def run(self, seconds: float, until=lambda: False) -> bool:
        for _ in range(round(seconds / TICK_S)):
            if until():
                return True
            self.now_s += TICK_S
            self.log.tick(self.now_s)
            for machine in self.machines.values():
                if machine.runs:
                    machine.tick()
        return until()

    def is_protected(self) -> bool:
        holder = self.machines[self.log.record.holder].holder
        is_paired = holder is not None and holder.role.is_paired and self._has_whole_secondary()
        return is_paired and self.clients.wrote_s == self.now_s and not self.log.in_flight

    def heal(self) -> None:
        self._cuts, self._is_suspicious, self.log.delay_max_s = set(), False, 0.1
        self.clients.only_read = None

        def is_healed() -> bool:
            for node in self.members():
                self.machines[node].is_paused = False
                self.machines[node].start()
            return self.is_protected() and all(one.stops_at_s > 1e9 for one in self.machines.values())

        if not self.run(HEALING_S, is_healed) and not self.is_beyond_help():
            raise Violation(DOWN, self.log.record)

    def is_beyond_help(self) -> bool:
        """Two failures have left no folder, so a person must restore a copy."""
        return self.current_writes() is None and not self._has_whole_secondary()

    def hit(self, fault: str, node: str) -> None:
        self.faults[fault] += 1
        getattr(self, f"_{fault}")(self.machines[node])
        self._excuse_losses()

    def _holders_folder(self, record: VolumeRecord) -> Folder | None:
        machine, came_from = self.machines[record.holder], ("m", record.id, record.epoch - 1, record.promoted_pairing)
        return machine.held.get(record.epoch) or machine.received.get(came_from)

    def _has_whole_secondary(self) -> bool:
        """From the machines' true state, and not from what the roles believe."""
        record = self.log.record
        if record.secondary is None or self.log.is_dropping():
            return False
        machine = self.machines[record.secondary]
        folder = machine.received.get(pairing_of(record))
        return folder is not None and (folder.is_sealed or folder.has_receiver)

    def _excuse_losses(self) -> None:
        """Without a whole secondary, the guarantee is that of the holder's disk."""
        if not self._has_whole_secondary():
            self.clients.acknowledged.intersection_update(self.current_writes() or ())

    # -- the faults --------------------------------------------------------------------------------

    def _kill(self, machine: Machine) -> None:
        machine.kill()

    def _lose_power(self, machine: Machine) -> None:
        machine.lose_power()

    def _reboot(self, machine: Machine) -> None:
        machine.lose_power()
        machine.start()

    def _lose_disk(self, machine: Machine) -> None:
        self._reboot(machine)
        machine.held, machine.received = {}, {}

    def _remove(self, machine: Machine) -> None:
        """The first is a voter, and so stays. So do the last three."""
        self._lose_power(machine)
        if len(self.members()) <= 3:
            return
        self.log.apply(c.SetPresence(machine.node, "failed", 1, "silent"), machine.node)
        self.log.apply(c.RemoveNode(machine.node), machine.node)
        if machine.node not in self.members():
            machine.held, machine.received = {}, {}

    def _stop(self, machine: Machine) -> None:
        if machine.runs:
            machine.begin_stop()

    def _pause(self, machine: Machine) -> None:
        machine.is_paused = machine.is_up

    def _isolate(self, machine: Machine) -> None:
        self._deafen(machine)
        self._mute(machine)

    def _deafen(self, machine: Machine) -> None:
        self._cuts |= {(other, machine.node) for other in (*self.machines, LOG)}

    def _mute(self, machine: Machine) -> None:
        self._cuts |= {(machine.node, other) for other in (*self.machines, LOG)}

    def _cut_stream(self, machine: Machine) -> None:
        record = self.log.record
        self._cuts.add((machine.node, record.secondary if machine.node == record.holder else record.holder))

    def _reset(self, machine: Machine) -> None:
        """The machine is cut off, and its secondary learns that at once, as from a firewall."""
        self._isolate(machine)
        self._is_suspicious, self.clients.only_read = True, self.rng.choice((machine.node, None))
        for other in self.machines.values():
            for secondary in other.secondaries.values():
                if secondary.link is not None and secondary.link.holder == machine.node:
                    secondary.disconnect()

    def _suspect(self, machine: Machine) -> None:
        self._is_suspicious = True

    def _delay_log(self, machine: Machine) -> None:
        self.log.delay_max_s = self.rng.choice((1.0, 4.0, 12.0))


FAULTS = (
    *("kill", "lose_power", "reboot", "lose_disk", "remove", "stop", "pause"),
    *("isolate", "deafen", "mute", "cut_stream", "reset", "suspect", "delay_log"),
)


def run_world(seed: int, rounds: int = 4) -> World:
    """Each round has one fault, or several in a row. Raises Violation."""
    world = World(seed)
    rng = world.rng
    world.heal()
    for _ in range(rounds):
        if world.is_beyond_help():
            break
        world.run(rng.uniform(0, 1))
        if rng.random() < 0.25:
            world.hit(rng.choice(FAULTS), _victim(world))
            check_recovery(world)
        else:
            for _ in range(rng.randint(2, 4)):
                world.hit(rng.choice(FAULTS), _victim(world))
                world.run(rng.choice((0.2, 2, 8)) * rng.random())
        world.heal()
    return world


def check_recovery(world: World) -> None:
    """A few writes may still leave within the lease, so only later ones count."""
    world.run(5)
    later_s = world.now_s
    if not world.run(RECOVERY_S - 5, lambda: world.clients.wrote_s > later_s):
        raise Violation(DOWN, world.log.record)


def _victim(world: World) -> str:
    record = world.log.record
    return world.rng.choice([record.holder, record.secondary or world.rng.choice(world.members())])
