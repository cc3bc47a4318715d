"""What a test of one direction of a link has found, and the advice that follows from it."""

from __future__ import annotations

from typing import Final

import msgspec

ROUND_TRIP_MAX_MS: Final = 400
"""The failure detector suspects a node that has not responded after this time (`probe_ms`)."""
PROBING_MTU_MIN: Final = 1076
"""The packet size that Linux falls back to first. It needs so long to go lower that a handshake
times out."""
PROBING_IS_SLOW: Final = "MTU probing works around that, but delays each new connection by about 10 s"
"""The handshake has a large packet in each direction, and probing acts after 3 to 7 s."""
WHEN_FAR: Final = "use a faster link, or keep all nodes in one region; see `idunno docs nodes`"
TRIAL_S: Final = 20.0
"""The time to allow for a test of links. `try_link` and `find_mtu` each take 3 s on a short link
with a fault."""
SIZES_AT_ONCE: Final = 11
"""Three rounds find the MTU of an Ethernet link to the byte."""


class Trial(msgspec.Struct, frozen=True, omit_defaults=True):
    """One direction of a link, as its sender sees it. It is sent between nodes, and to `join`."""

    round_trip_ms: float = 0.0
    loses_large: bool = False  # small packets arrive, and full-size ones do not
    mtu: int = 0  # of a link that loses them, once it is measured
    interface: str = ""  # the sender's
    has_probing: bool = False  # the sender's kernel finds a packet size that passes

    @property
    def is_far(self) -> bool:
        return self.round_trip_ms > ROUND_TRIP_MAX_MS

    def hangs_at(self, mtu: int) -> bool:
        """Whether transfers hang, if the link has this MTU."""
        return self.loses_large and not (self.has_probing and mtu >= PROBING_MTU_MIN)


def sizes_between(passes: int, fails: int) -> list[int]:
    """The packet sizes to try next, evenly spread. There are none once the limit is found."""
    spread = {passes + (fails - passes) * step // (SIZES_AT_ONCE + 1) for step in range(1, SIZES_AT_ONCE + 1)}
    return sorted(spread - {passes})


def remedies(mtu: int, interface: str, node: str = "", *, has_probing: bool = False) -> str:
    """What to do for `node`, or for this machine. A lower MTU at one end cures both directions of
    new connections, since TCP announces it. Probing cures only what its machine sends."""
    where = f"{node} and restart its node" if node else "this machine"
    lower = f"run `ip link set {interface or 'DEV'} mtu {mtu}` on {where}"
    if has_probing or mtu < PROBING_MTU_MIN:
        return lower
    return f"{lower}, or run `sysctl -w net.ipv4.tcp_mtu_probing=1` on {'' if node else 'it and '}all nodes"


def too_far(round_trip_ms: float) -> str:
    return (
        f"takes {round_trip_ms:,.0f} ms; from about {ROUND_TRIP_MAX_MS} ms, nodes suspect each other of having failed"
    )
