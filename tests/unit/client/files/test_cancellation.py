# A get that is cancelled while a thread writes: what the program does next is none of that thread's
# business.
from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import IO, Any

import pytest

from idunno.client.files import transfer
from idunno.client.files.local_files import replacing_aside
from idunno.client.files.transfer import ASIDE_BYTES, sink_into, sink_of
from idunno.sdfs.client.download import Sink

CONTENT = b"G" * ASIDE_BYTES


class Gate:
    """Holds up a function in its thread until it is opened."""

    def __init__(self, real: Callable[..., Any]) -> None:
        self.begun, self.open, self.ended = threading.Event(), threading.Event(), threading.Event()
        self._real = real

    def __call__(self, *args: Any) -> Any:
        self.begun.set()
        assert self.open.wait(10)
        try:
            return self._real(*args)
        finally:
            self.ended.set()


async def cancelled_at(gate: Gate, getting: asyncio.Task[None], cancels: int) -> None:
    """Cancel while the thread stands at the gate."""
    assert await asyncio.to_thread(gate.begun.wait, 10)
    for _ in range(cancels):
        getting.cancel()
        for _ in range(5):  # turns of the loop: time enough to go on to the next await
            await asyncio.sleep(0)


@pytest.mark.parametrize("cancels", [1, 2, 3])
@pytest.mark.parametrize(("sink", "step"), [(sink_into, "write_sparse"), (sink_of, "start_writing")])
@pytest.mark.real_time
async def test_what_a_cancelled_get_still_writes_goes_into_no_other_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sink: Callable[[IO[bytes]], Sink], step: str, cancels: int
) -> None:
    """The next file that is opened gets the lowest free number, that of a file just closed."""
    used: list[int] = []
    real = getattr(transfer, step)

    def told(descriptor: int, *args: Any) -> None:
        used.append(os.fstat(descriptor).st_ino)
        real(descriptor, *args)

    gate = Gate(told)
    monkeypatch.setattr(transfer, step, gate)

    async def get() -> None:
        async with replacing_aside(tmp_path / "got") as file:
            await sink(file)(0, CONTENT)

    getting = asyncio.create_task(get())
    await cancelled_at(gate, getting, cancels)
    with open(tmp_path / "other", "w+b") as other:  # noqa: ASYNC230 - what any program may do
        other.write(b"mine")
        other.flush()
        gate.open.set()
        assert await asyncio.to_thread(gate.ended.wait, 10)
        await asyncio.wait([getting])
        assert getting.cancelled()
        assert used != [os.fstat(other.fileno()).st_ino]
    assert [path.name for path in tmp_path.iterdir()] == ["other"]
    assert (tmp_path / "other").read_bytes() == b"mine"


@pytest.mark.parametrize("cancels", [1, 2, 3])
@pytest.mark.real_time
async def test_a_file_that_is_given_its_place_has_it_before_a_cancelled_get_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cancels: int
) -> None:
    gate = Gate(os.fsync)

    async def get() -> None:
        async with replacing_aside(tmp_path / "got") as file:
            file.write(CONTENT)
            monkeypatch.setattr(os, "fsync", gate)

    getting = asyncio.create_task(get())
    await cancelled_at(gate, getting, cancels)
    gate.open.set()
    await asyncio.wait([getting])
    assert getting.cancelled()
    assert (tmp_path / "got").read_bytes() == CONTENT
    assert [path.name for path in tmp_path.iterdir()] == ["got"]
