"""What the holder of a volume and its secondary do next (decision 126). It is pure: a shell reports
events, asks for a step whenever something has changed, and repeats that until there is none. A
proposal may fail, be late or be repeated. Times are seconds of this machine's CLOCK_BOOTTIME.

Rule 1: The holder opens its gate, or begins a stream, only once the log has ended the last pairing.
        A pairing from before its start must also end before any process starts.
Rule 2: A holder that may lack writes never drops its secondary. It yields.
Rule 3: A secondary that has all files never drops itself, since the holder may just have lost some.
        It stops acknowledging, and a living holder drops it.
Rule 4: A secondary takes over only after its stop. Unless the holder has yielded, it also waits
        until the last lease has ended.
Rule 5: The holder proposes a drop only just after a confirmed read. One that can send but not hear
        would else lose its secondary, and still not serve.
"""

from __future__ import annotations

import math
from enum import Enum, auto
from typing import Final, NamedTuple

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.volumes import (
    AddSecondary,
    DropSecondary,
    PromoteSecondary,
    VolumeRecord,
    YieldVolume,
)
from idunno.sandbox.secondary.leases import LEASE_NS, MARGIN_NS

YIELD_S: Final = 20.0
"""How long a holder that could go on waits for the promotion. That needs a sync of all files."""
PATIENCE_S: Final = 10.0
"""A holder that has not dropped a silent stream by then cannot serve, even if it seems alive."""
UNRECORDED_S: Final = 60.0
"""A silent stream that the log has not recorded by then is given up."""


class Pairing(NamedTuple):
    """The first fields of each command about a secondary."""

    model: str
    id: int
    epoch: int
    pairing: int


def pairing_of(record: VolumeRecord) -> Pairing:
    return Pairing(record.model, record.id, record.epoch, record.pairing)


class Act(Enum):
    """The steps that are no proposals. Each is returned once, or until its event is reported."""

    GO_ALONE = auto()  # the holder: send ALONE, if a sender runs
    STOP = auto()  # the secondary: send STOP
    DISCARD = auto()  # end the receiver, remove its folder, and forget the role
    TAKE_OVER = auto()  # the log has promoted it: its folder is the volume's, and the role is over


def may_lack_writes(paired_boot: str, boot: str, *, has_folder: bool) -> bool:
    """`paired_boot` is the machine's boot id, which the holder stores before each stream. It
    removes that only when it has synced its files, with no process and no writes lacking."""
    return not has_folder or paired_boot not in ("", boot)


class HolderRole:
    """One epoch, in one run of its holder. `record` must follow from a confirmed read in this run,
    and be of this epoch, as must all later ones."""

    def __init__(self, record: VolumeRecord, *, may_lack_writes: bool) -> None:
        self.may_lack_writes = may_lack_writes
        self.node: NodeId | None = None  # of the stream
        self.is_filled = False
        self._open: Pairing | None = pairing_of(record)  # the pairing that may have a secondary
        self._why_drop = record.no_secondary if record.secondary is None else "its holder has restarted"
        self._is_dropping = self._blocks = True
        self._yields_until_s = -math.inf

    @property
    def is_alone(self) -> bool:
        """Whether a stream may begin, or files may change without one."""
        return self._open is None

    @property
    def is_paired(self) -> bool:
        """Whether its stream is filled, and meant to last."""
        return self.is_filled and not self._is_dropping

    @property
    def may_run(self) -> bool:
        """Whether a process may start, and whether its files may be copied or released."""
        return not self._blocks

    def pair(self, record: VolumeRecord, node: NodeId) -> Pairing:
        """Call it before PAIR is sent."""
        assert self.is_alone, "the last secondary may still be promoted"
        self._open, self.node = pairing_of(record), node
        return self._open

    def on_filled(self) -> None:
        self.is_filled = not self.is_alone

    def drop(self, why: str) -> None:
        """The stream has broken, or is not wanted. After a yield, this waits for its deadline."""
        if not (self.is_alone or self._is_dropping):
            self._is_dropping, self._why_drop = True, why

    def on_sender_ended(self, why: str) -> None:
        """A new sender has an open gate, so this is as a restart."""
        self.drop(why)
        self._blocks = not self.is_alone

    def on_folder_lost(self) -> None:
        self.on_sender_ended("its holder's folder is missing")
        self.may_lack_writes = not self.is_alone

    def hand_over(self, now_s: float) -> None:
        """No process runs, and the secondary has all files."""
        self.on_sender_ended("it has not taken over in time")
        self._yields_until_s = -math.inf if self.is_alone else now_s + YIELD_S

    def step(self, record: VolumeRecord, now_s: float) -> AddSecondary | DropSecondary | YieldVolume | Act | None:
        if self._open is None:
            return None
        if record.pairing > self._open.pairing:
            self._open, self.node, self._yields_until_s = None, None, -math.inf
            self.may_lack_writes = self.is_filled = self._is_dropping = self._blocks = False
            return Act.GO_ALONE
        if self.may_lack_writes or now_s < self._yields_until_s:
            return None if record.is_yielded else YieldVolume(*self._open)
        if self._is_dropping:
            return DropSecondary(*self._open, self._why_drop)
        if self.is_filled and self.node is not None and record.secondary is None:
            return AddSecondary(*self._open, self.node)
        return None


class SecondaryRole:
    """One pairing, on the node that gets its stream. Each record must be at least as new as that
    pairing, so make the role after a confirmed read."""

    def __init__(self, node: NodeId, pairing: Pairing) -> None:
        self._node, self.pairing = node, pairing
        self._why_broken = ""
        self._silent_since_s = self._lease_ends_s = math.inf
        self._is_stopping = self._is_leaving = False

    @classmethod
    def after_restart(cls, node: NodeId, pairing: Pairing, now_s: float, *, is_sealed: bool) -> SecondaryRole:
        """For a folder of an earlier run, or a record that names this node although it has none.
        `is_sealed`: that run has marked the folder after STOPPED."""
        role = cls(node, pairing)
        role.on_silent(now_s)
        if is_sealed:
            role.on_stopped(round(now_s * 1e9) + LEASE_NS + MARGIN_NS)  # its clock may have begun again
        else:
            role.on_broken("its secondary has restarted")
        return role

    @property
    def is_stopped(self) -> bool:
        """Whether it has all files on its disk, so that the folder may be sealed."""
        return self._lease_ends_s < math.inf and not self._why_broken

    def on_silent(self, now_s: float) -> None:
        self._silent_since_s = min(self._silent_since_s, now_s)

    def on_heard(self) -> None:
        self._silent_since_s = math.inf

    def on_broken(self, why: str) -> None:
        """It lacks files. So does a receiver that has ended before STOPPED."""
        self._why_broken = self._why_broken or why

    def on_stopped(self, lease_end_ns: int) -> None:
        self._is_stopping, self._lease_ends_s = True, lease_end_ns / 1e9

    def leave(self) -> None:
        """Its node is about to stop, so it will not take over in this run."""
        self._is_leaving = True

    def step(
        self, record: VolumeRecord | None, now_s: float, *, is_holder_alive: bool
    ) -> DropSecondary | PromoteSecondary | Act | None:
        """`is_holder_alive`: as membership sees it; false for a removed one. Time alone may bring
        the next step while the stream is silent."""
        if record is None or pairing_of(record) != self.pairing:
            return Act.TAKE_OVER if record is not None and self._was_promoted(record) else Act.DISCARD
        is_recorded, silent_s = record.secondary == self._node, now_s - self._silent_since_s
        if self._why_broken:
            return DropSecondary(*self.pairing, self._why_broken) if is_recorded else Act.DISCARD
        if not is_recorded and silent_s >= UNRECORDED_S:
            return Act.DISCARD
        has_failed = silent_s >= (PATIENCE_S if is_holder_alive else 0)
        is_due = is_recorded and (record.is_yielded or has_failed)
        if not self._is_stopping and (is_due or self._is_leaving):
            self._is_stopping = True
            return Act.STOP
        if is_due and self.is_stopped and not self._is_leaving and (record.is_yielded or now_s >= self._lease_ends_s):
            return PromoteSecondary(*self.pairing)
        return None

    def _was_promoted(self, record: VolumeRecord) -> bool:
        came_from = record.model, record.id, record.epoch - 1, record.promoted_pairing
        return record.holder == self._node and came_from == self.pairing
