# Memory that a process has freed goes back to the system.
from __future__ import annotations

import platform
import subprocess
import sys

import pytest

PROGRAM = """
import resource, threading
from idunno.base.malloc import give_back_free_memory, use_one_arena

def resident():
    give_back_free_memory()
    return int(open("/proc/self/statm").read().split()[1]) * resource.getpagesize()

def work(size):
    for _ in range(2):  # only the first block of a size is mapped by itself
        b"x" * size

use_one_arena()
before = resident()
thread = threading.Thread(target=work, args=(16_000_000,))
thread.start()
thread.join()
print(resident() - before)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has arenas")
def test_a_block_that_a_thread_freed_is_given_back() -> None:
    assert int(subprocess.check_output([sys.executable, "-c", PROGRAM], timeout=60)) < 8_000_000
