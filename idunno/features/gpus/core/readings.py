"""What NVIDIA's driver reports of a card's use."""

from __future__ import annotations

import msgspec


class Reading(msgspec.Struct, frozen=True):
    """One card's use by all processes on the machine. None: unknown."""

    used_bytes: int | None = None
    utilization: float | None = None  # the share of the last second or less in which a kernel ran
