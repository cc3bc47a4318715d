# Processes beside that of the tests: for what shows only when a
# program ends, or after a fork.
from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from idunno.client import api, sync
from idunno.fs import connection
from tests.support.fake_cluster import FakeCluster

PRELUDE: Final = """
import atexit, fsspec, threading
from concurrent.futures import ThreadPoolExecutor
from tests.support.programs import begin
fake, cluster = begin()
"""
LIMIT_S: Final = 60
"""Far more than any of them takes: one that has not ended by then never ends."""


def begin() -> tuple[FakeCluster, sync.Cluster]:
    """In the program: the nodes, also behind `idunno://`, and a connection to them."""
    fake = FakeCluster()

    async def opener(where: str | None, *, timeout_s: float | None = None) -> api.Cluster:
        return await fake.connect(timeout_s)

    connection.opener = opener
    return fake, sync._connect(fake.connect)


def said_by(program: str) -> list[str]:
    """What a Python program with a cluster of fake nodes writes until it ends, errors too, by line.
    Raises TimeoutExpired."""
    done = subprocess.run(
        [sys.executable, "-c", PRELUDE + program],
        cwd=Path(__file__).parents[2],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=LIMIT_S,
        check=False,
    )
    return done.stdout.splitlines()


def in_child(work: Callable[[], None]) -> int:
    """Exit status of a forked child that runs `work`."""
    child = os.fork()
    if child == 0:
        status = 1
        try:
            signal.alarm(LIMIT_S)  # ends it
            work()
            status = 0
        finally:
            os._exit(status)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
