# A process that may open no more files says so in true words, wherever the system tells it.
from __future__ import annotations

import asyncio
import errno
import os
import resource
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import uvloop

from idunno.base.errors import WHEN_FULL, WHEN_MANY_OPEN, ModelFailed, when_left_out
from idunno.base.open_files import USUAL_MAX, lower_limit, raise_limit, shortage
from idunno.base.os_errors import reason
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.worker.child.factory import ChildFactory


@pytest.fixture(autouse=True)
def _limit_restored() -> Iterator[None]:
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


def allow(soft: int) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))


def open_all(stack: ExitStack) -> None:
    while True:
        stack.callback(os.close, os.open(os.devnull, os.O_RDONLY))


def test_a_node_may_open_what_the_system_allows_and_its_children_what_is_usual() -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    allow(256)
    lower_limit()
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == (256, most)
    raise_limit()
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == (most, most)
    lower_limit()
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == (min(USUAL_MAX, most), most)


def test_a_process_without_descriptors_names_its_limit(tmp_path: Path) -> None:
    factory = ChildFactory(Sandboxes(str(tmp_path)))
    limit = len(os.listdir("/proc/self/fd")) + 256  # runners of earlier tests leave theirs open

    async def start_model() -> None:
        with ExitStack() as stack:
            with pytest.raises(OSError, match="Too many") as refused:
                open_all(stack)
            assert reason(refused.value) == f"Too many open files; {WHEN_MANY_OPEN}"
            assert shortage() == f"{limit:,} of {limit:,} possible files and connections are open; {WHEN_MANY_OPEN}"
            with pytest.raises(ModelFailed, match=r"allow more open files"):
                await factory()  # uvloop says "Unknown error -1" here

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(asyncio.sleep(0))
        allow(limit)
        runner.run(start_model())
        raise_limit()
        assert shortage() == ""


def test_more_room_is_advised_only_where_it_helps() -> None:
    assert when_left_out("n1: 5 bytes free") == f"; {WHEN_FULL}"
    assert when_left_out(f"n1: cannot open tmp/x: {reason(OSError(errno.EMFILE, 'Too many'))}") == ""


def test_a_reason_is_never_empty() -> None:
    assert reason(ConnectionResetError()) == "the connection was closed at once"
    assert reason(TimeoutError()) == "TimeoutError"
    assert reason(FileNotFoundError(errno.ENOENT, "No such file")) == "No such file"
