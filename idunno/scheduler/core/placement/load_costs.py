# The cost of loading a model, for the scheduler and the workers: memory, and minimum residency.
from __future__ import annotations

from typing import Final

RESIDENCY_LOADS: Final = 10
"""A model stays loaded for this many load times, so loads take at most a tenth of the time."""
RESIDENCY_MAX_MS: Final = 10_000
"""The cap on residency, because other models wait meanwhile."""
RESIDENCY_LOADS_MIN: Final = 3
"""Overrides the cap: a slow loader would otherwise spend most of its residency loading."""
MEMORY_BASE: Final = 50_000_000
"""Bytes of a process without a model."""
MEMORY_TENTHS: Final = 15
"""A model in memory is about one and a half times as large as its files."""


def residency_ms(load_ms: int) -> int:
    """How long a model with this load time may stay, although others wait for its memory."""
    return max(min(RESIDENCY_LOADS * load_ms, RESIDENCY_MAX_MS), RESIDENCY_LOADS_MIN * load_ms)


def estimate_memory(file_bytes: int) -> int:
    """The memory in bytes that a model will need, by the size of its files."""
    return file_bytes * MEMORY_TENTHS // 10 + MEMORY_BASE


def format_size(size: int) -> str:
    """`size` in MB or GB, for display."""
    return f"{size / 1e9:.1f} GB" if size >= 1e9 else f"{max(1, round(size / 1e6))} MB"
