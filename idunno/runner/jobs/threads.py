"""The threads of a task.

OpenMP's are limited while other processes of the model use the other cores: threads that wait for
each other after each tree take up to three times as long there as one thread.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import lru_cache
from typing import Any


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
