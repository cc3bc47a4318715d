# What it costs to load a model, for the scheduler and for the
# workers: memory, and the time for which it stays.
from __future__ import annotations

from typing import Final

STAY_LOADS: Final = 10
"""So at most a tenth of a worker's time is spent on changing models."""
STAY_MAX_MS: Final = 10_000
"""Other models must not wait longer for their turn."""
STAY_LOADS_MIN: Final = 3
"""A model that loads for longer than STAY_MAX_MS / 3 would otherwise spend most of its turn on
that."""
MEMORY_BASE: Final = 50_000_000
"""Bytes of a process without a model."""
MEMORY_TENTHS: Final = 15
"""A model in memory is about one and a half times as large as its files."""


def stay_ms(load_ms: int) -> int:
    """How long a model with this load time may stay, although others wait for its memory."""
    return max(min(STAY_LOADS * load_ms, STAY_MAX_MS), STAY_LOADS_MIN * load_ms)


def guessed_memory(file_bytes: int) -> int:
    """The memory in bytes that a model will need, by the size of its files."""
    return file_bytes * MEMORY_TENTHS // 10 + MEMORY_BASE


def in_words(size: int) -> str:
    """`size` in MB or GB, for display."""
    return f"{size / 1e9:.1f} GB" if size >= 1e9 else f"{max(1, round(size / 1e6))} MB"
