"""The environment variables that control the threads of numerical libraries (decisions 47, 108)."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

_COUNTS: Final = ("OMP_NUM_THREADS", "TF_NUM_INTRAOP_THREADS", "ORT_INTRA_OP_NUM_THREADS", "LLAMA_ARG_THREADS")
THREAD_VARIABLES: Final = (*_COUNTS, "MKL_NUM_THREADS")
"""Libraries read these when they are imported. Without them each model would take all cores."""
BRIEF_SPINNING: Final = {"OMP_WAIT_POLICY": "passive", "GOMP_SPINCOUNT": "1000"}
"""A thread that spins for one that has lost its core keeps that one waiting. GNU's OpenMP still
spins for microseconds."""
_OPENBLAS_SPINNING: Final = {"OPENBLAS_THREAD_TIMEOUT": "16"}
"""Its idle threads sleep after 2**16 cycles, instead of 2**28."""


def owners_variable(given: Collection[str]) -> str:
    """The first of these names that sets a number of threads; "" if none does."""
    return next((name for name in THREAD_VARIABLES if name in given), "")


def container_defaults(given: Collection[str], threads: int, machine_cpus: int) -> dict[str, str]:
    """What a container gets besides the variables of its image and its owner, whose names are
    `given`. One of those turns off its whole group, whose members override each other."""
    groups = [BRIEF_SPINNING, _OPENBLAS_SPINNING]
    # With the whole machine, the defaults are better: they count physical cores. MKL_NUM_THREADS
    # is left out, since it would override an OMP_NUM_THREADS that a start script exports.
    if 0 < threads < machine_cpus and not owners_variable(given):
        groups.append(dict.fromkeys(_COUNTS, str(threads)))
    defaults: dict[str, str] = {}
    for group in groups:
        if group.keys().isdisjoint(given):
            defaults |= group
    return defaults
