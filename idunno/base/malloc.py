# Has the C library give large blocks of memory back to the system as soon as
# they are freed.
#
# Why: after the first large block is freed, glibc keeps those after it, in an arena for each
#      thread. A transfer reads its blocks in several threads, and so held twice the memory that it
#      uses.
# Rule: only a process that is all ours does this (the command, the gateway, the node), and never a
#       program that uses the library, because the setting changes every allocation of the process.
from __future__ import annotations

from typing import Final

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8  # malloc.h
_LARGE_BYTES: Final = 1024 * 1024
"""An eighth of a block. Fresh pages cost little compared with what is done with so many bytes."""


def give_back_large_blocks(kept_bytes: int = 128 * 1024) -> None:
    """`kept_bytes`: of smaller blocks that are free, for the next ones; by default as glibc begins.
    Does nothing if the C library has no such setting."""
    _set_option(_M_MMAP_THRESHOLD, _LARGE_BYTES)
    _set_option(_M_TRIM_THRESHOLD, kept_bytes)


def keep_large_blocks() -> None:
    """Reuse freed blocks until `give_back_free_memory`. Fresh pages cost more than copying does."""
    _set_option(_M_MMAP_THRESHOLD, 32 * _LARGE_BYTES)  # glibc's maximum
    _set_option(_M_TRIM_THRESHOLD, 64 * _LARGE_BYTES)


def use_one_arena() -> None:
    """Have threads that start from now on allocate from the main arena. Each other arena keeps up
    to 64 MB free at its end, which `give_back_free_memory` does not reach."""
    _set_option(_M_ARENA_MAX, 1)


def _set_option(option: int, value: int) -> None:
    import ctypes  # not at the top: most commands move no content

    try:
        set_option = ctypes.CDLL(None).mallopt
    except (OSError, AttributeError):  # not glibc
        return
    set_option(option, value)


def give_back_free_memory() -> None:
    """What lies free between blocks that are in use, too. Only glibc needs that, and has it."""
    import ctypes

    malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if malloc_trim is not None:
        malloc_trim(0)
