# The record of one member.
from __future__ import annotations

from hashlib import blake2b
from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.membership.core.messages import MemberView, Rumor, State
from idunno.membership.core.states import NEVER_HEARD, Version, word

DETOURS_TO_TELL: Final = 3
"""After so many probes in a row that succeed only indirectly, the view reports it. At 20 % loss
that happens to one probe in a thousand."""


class Member(msgspec.Struct):
    """One member's record. Only Book and Swim change it."""

    node: NodeId
    name: str
    address: str
    since_ms: int
    version: Version = NEVER_HEARD
    state: State = State.UNKNOWN
    reason: str = "not heard from yet"
    accusers: tuple[NodeId, ...] = ()  # while SUSPICIOUS: at most ACCUSERS_MAX
    deadline_ms: int | None = None  # SUSPICIOUS: when it fails; FAILED: when it is deleted
    given_ms: int = 0  # SUSPICIOUS: time in which this process was held up, which is not counted
    # SUSPICIOUS: messages that came while this process was held up are read first.
    not_before_ms: int = 0
    # The deadline has passed once, and what lies in the socket is read before the verdict.
    looked: bool = False
    mark: int = 0  # its part of the list's digest; 0: there is nothing to tell of it
    named: str = ""  # the address that the roster named last
    detours: int = 0  # probes in a row without a direct response
    detour: str = ""  # how it responded instead
    # Its wall clock minus the detector's own, which cannot be set, as last estimated.
    clock_ms: int | None = None
    clock_seen_ms: int = 0  # when that was

    def view(self, clock: str = "") -> MemberView:
        """`clock`: what is wrong with its clock."""
        return MemberView(
            node=self.node,
            name=self.name,
            address=self.address,
            state=word(self.state),
            incarnation=self.version[1],
            boot=self.version[0],
            since_ms=self.since_ms,
            reason=self.reason,
            problem=self.problem(clock),
        )

    def problem(self, clock: str) -> str:
        """What is wrong with the member although it lives; "" if nothing is known."""
        found = []
        if self.detours >= DETOURS_TO_TELL:
            found.append(
                f"UDP to {self.address} is blocked: {self.detours} pings in a row were acknowledged only {self.detour}; "
                "open the port for UDP both ways"
            )
        if clock:
            found.append(clock)
        return "; ".join(found)

    def rumor(self) -> Rumor | None:
        """What to tell others of the member. None: nothing is known but its name."""
        if self.version == NEVER_HEARD or self.state is State.UNKNOWN:
            return None
        state = State.FAILED if self.state is State.DELETED else self.state
        accusers = self.accusers if state is State.SUSPICIOUS else ()
        return Rumor(self.node, self.version[0], self.version[1], state, self.name, self.address, accusers)


def mark_of(node: NodeId, version: Version, state: State) -> int:
    """A member's part of the digest: 63 bits of what is told of it. The digest is the XOR of all
    parts."""
    if version == NEVER_HEARD or state is State.UNKNOWN:
        return 0
    told = State.FAILED if state is State.DELETED else state
    text = f"{node} {version[0]} {version[1]} {told.value}"
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), "big") >> 1
