# tests/conftest.py: `async def test_...` runs as it is, on an event loop of its own.
#
# A test marked `virtual_time` runs on the loop that jumps to the next timer, and one with a
# parameter `loop` on the loop of that name.
from __future__ import annotations

import ctypes
import gc
import inspect
import os
import signal
import sys
from collections.abc import Iterator

import pytest

from tests.loops import run

# The tests start hundreds of processes. Each would compile idunno anew if nothing compiled were
# kept.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
# A shell has its background jobs ignore Ctrl-C, and processes inherit that. A test that interrupts
# one would wait for ever.
signal.signal(signal.SIGINT, signal.default_int_handler)

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3  # malloc.h
_mallopt = getattr(ctypes.CDLL(None), "mallopt", None)


def pytest_collection_finish() -> None:
    """Modules and tests stay to the end, so no collection of garbage needs to look at them."""
    gc.freeze()


@pytest.fixture(autouse=True, scope="module")
def _garbage() -> Iterator[None]:
    """Nor at what outlives a file of tests."""
    yield
    gc.collect()
    gc.freeze()


def pytest_runtest_setup() -> None:
    """Have glibc keep freed memory: disks in memory spend a third of their time on fresh pages.
    It is said for each test, because commands that tests run in this process say the opposite."""
    if _mallopt is not None:
        _mallopt(_M_MMAP_THRESHOLD, 32 << 20)  # the most that it takes
        _mallopt(_M_TRIM_THRESHOLD, 512 << 20)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    names = inspect.signature(pyfuncitem.obj).parameters
    arguments = {name: pyfuncitem.funcargs[name] for name in names}
    virtual = pyfuncitem.get_closest_marker("virtual_time") is not None
    run(pyfuncitem.obj(**arguments), "virtual" if virtual else arguments.get("loop", "asyncio"))
    return True
