"""The threads of a task.

OpenMP's are limited while other processes of the model use the other cores: threads that wait for
each other after each tree take up to three times as long there as one thread. A job in one call has
no such processes, so its compiled estimators compute their blocks of rows on several threads.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import lru_cache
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


@contextmanager
def at_most(threads: int) -> Iterator[None]:
    """0: no limit. It needs threadpoolctl 3, which scikit-learn imports."""
    with ExitStack() as undo:
        for pool in _pools(len(sys.modules)) if threads else ():
            undo.callback(pool.set_num_threads, before := pool.get_num_threads())
            pool.set_num_threads(min(threads, before))
        yield


@lru_cache(maxsize=1)
def _pools(modules: int) -> list[Any]:
    """Finding them takes 5 ms, so it is repeated only after an import."""
    controller = getattr(sys.modules.get("threadpoolctl"), "ThreadpoolController", None)
    return list(controller().select(user_api="openmp").lib_controllers) if controller else []
