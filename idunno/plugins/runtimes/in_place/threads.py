"""A job in one call has the cores to itself, so its blocks of rows run on several threads."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

import numpy as np

_for_blocks: Final = ContextVar("threads for blocks", default=1)


@contextmanager
def on_all_cores() -> Iterator[None]:
    """Let `map_blocks` use the model's share of the cores."""
    share = os.environ.get("OMP_NUM_THREADS", "")
    token = _for_blocks.set(int(share) if share.isdecimal() else 1)
    try:
        yield
    finally:
        _for_blocks.reset(token)


def map_blocks(function: Callable[[int], Any], firsts: Sequence[int]) -> list[Any]:
    if (threads := _for_blocks.get()) < 2:
        return list(map(function, firsts))
    from concurrent.futures import ThreadPoolExecutor

    errors = np.geterr()  # a new thread has the defaults

    def run(first: int) -> Any:
        with np.errstate(**errors):
            return function(first)

    with ThreadPoolExecutor(threads) as pool:
        return list(pool.map(run, firsts))
