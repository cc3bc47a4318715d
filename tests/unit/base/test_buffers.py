# Rooms: memory is lent again when nobody has a view of it any more, never before, and there is a
# bound to what is kept.
from __future__ import annotations

import ctypes
import itertools
import mmap
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from idunno.base.buffers import BUFFER_BYTES, BUFFERS_MAX, HUGE_BYTES, BufferPool
from idunno.wire import frames
from idunno.wire.calls import BODY_BYTES_MAX
from idunno.wire.frames import FrameDecoder, Kind, frame_head


@pytest.fixture(autouse=True)
def pool(monkeypatch: pytest.MonkeyPatch) -> BufferPool:
    """Those of this test alone."""
    pool = BufferPool()
    monkeypatch.setattr(frames, "borrow", pool.lend)
    return pool


def test_a_buffer_is_lent_again_once_its_last_view_is_gone(pool: BufferPool) -> None:
    first = pool.lend(BUFFER_BYTES)
    first[:3] = b"abc"
    part = first.toreadonly()[:2]
    assert pool.lend(BUFFER_BYTES).obj is not first.obj
    held = id(first.obj)
    del first
    assert all(id(pool.lend(BUFFER_BYTES).obj) != held for _ in range(3))
    assert bytes(part) == b"ab"
    del part
    assert any(id(pool.lend(BUFFER_BYTES - 1).obj) == held for _ in range(3))
    assert len(pool) == 2


def test_a_connection_that_ends_in_the_middle_of_a_frame_gives_its_buffer_back(pool: BufferPool) -> None:
    decoder = FrameDecoder()
    begun = frame_head(Kind.ITEM, 1, 0, BODY_BYTES_MAX - 100) + bytes(100)
    decoder.buffer()[: len(begun)] = begun
    decoder.received(len(begun))
    assert decoder.next() is None
    pool.lend(BUFFER_BYTES)
    assert len(pool) == 2
    decoder.drop()
    for _ in range(4):
        pool.lend(BUFFER_BYTES)
    assert len(pool) == 2


def test_what_is_kept_is_bounded_and_what_is_small_does_not_take_a_buffer(pool: BufferPool) -> None:
    lent = [pool.lend(BUFFER_BYTES) for _ in range(BUFFERS_MAX + 3)]
    assert len(pool) == BUFFERS_MAX
    assert len({id(view.obj) for view in lent}) == len(lent)
    lent.clear()
    small = pool.lend(BUFFER_BYTES // 2)
    assert isinstance(small.obj, bytearray)
    assert len(small) == BUFFER_BYTES // 2
    assert isinstance(pool.lend(BUFFER_BYTES + 1).obj, bytearray)


def test_a_frame_keeps_its_bytes_while_others_come_and_go() -> None:
    def send(decoder: FrameDecoder, filling: bytes) -> memoryview:
        head = frame_head(Kind.ITEM, 1, 0, BODY_BYTES_MAX)
        decoder.buffer()[: len(head)] = head
        decoder.received(len(head))
        assert decoder.next() is None
        decoder.buffer()[:] = filling * BODY_BYTES_MAX
        decoder.received(BODY_BYTES_MAX)
        frame = decoder.next()
        assert frame is not None
        assert isinstance(frame.body, memoryview)
        assert frame.body.readonly
        return frame.body

    one, two = FrameDecoder(), FrameDecoder()
    kept = send(one, b"k")
    again = [id(send(decoder, b"x").obj) for decoder in (one, two) * 5]
    assert len(set(again)) == 1
    assert again[0] != id(kept.obj)
    assert kept == b"k" * BODY_BYTES_MAX


def test_threads_that_ask_at_once_get_different_buffers(pool: BufferPool) -> None:
    def ask(number: int) -> bool:
        view = pool.lend(BUFFER_BYTES)
        mine = number.to_bytes(8, "big")
        for at in range(0, BUFFER_BYTES, 64 * 1024):
            view[at : at + 8] = mine
        return all(view[at : at + 8] == mine for at in range(0, BUFFER_BYTES, 64 * 1024))

    with ThreadPoolExecutor(8) as threads:
        assert all(threads.map(ask, range(2_000)))


def test_each_buffer_is_memory_of_its_own_that_begins_at_a_page(pool: BufferPool) -> None:
    lent = [pool.lend(BUFFER_BYTES) for _ in range(BUFFERS_MAX)]
    begins = sorted(ctypes.addressof(view.obj) for view in lent if isinstance(view.obj, ctypes.Array))
    assert len(begins) == BUFFERS_MAX
    assert not any(begin % mmap.PAGESIZE for begin in begins)
    assert all(later - earlier >= BUFFER_BYTES for earlier, later in itertools.pairwise(begins))


@pytest.mark.skipif(not hasattr(mmap, "MADV_DONTNEED"), reason="this system takes no memory back")
def test_memory_that_was_not_needed_for_a_while_goes_back_and_never_under_a_view(pool: BufferPool) -> None:
    def lend(count: int) -> list[memoryview]:
        return [pool.lend(BUFFER_BYTES) for _ in range(count)]

    for view in (lent := lend(BUFFERS_MAX)):
        view[:1] = b"x"
    kept = lent[20]
    del lent, view
    for _ in range(3):
        pool.release_idle()
    assert bytes(kept[:1]) == b"x"
    del kept
    for view in (lent := lend(BUFFERS_MAX)):
        view[:1] = b"x"
    del lent, view
    pool.release_idle()  # all were needed since the last time
    lend(2)
    pool.release_idle()
    left = [bytes(view[:1]) for view in lend(BUFFERS_MAX)]
    assert left[:2] == [b"x", b"x"]
    assert left.count(b"x") <= HUGE_BYTES // BUFFER_BYTES + 1


@pytest.mark.slow
def test_a_forked_process_has_buffers_of_its_own() -> None:
    code = """
import os, threading, time
from idunno.base import buffers
held = buffers.borrow(buffers.BUFFER_BYTES)
threading.Thread(target=lambda: [buffers.borrow(buffers.BUFFER_BYTES) for _ in iter(int, 1)], daemon=True).start()
for _ in range(20):
    if (child := os.fork()) == 0:
        buffers.borrow(buffers.BUFFER_BYTES)[:] = bytes(buffers.BUFFER_BYTES)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
"""
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)


def test_the_largest_body_lies_in_a_buffer_together_with_its_header(pool: BufferPool) -> None:
    frame, decoder = frame_head(Kind.ITEM, 1, 300, BODY_BYTES_MAX) + bytes(300 + BODY_BYTES_MAX), FrameDecoder()
    while frame:
        part = frame[: len(decoder.buffer())]
        decoder.buffer()[: len(part)] = part
        decoder.received(len(part))
        frame, whole = frame[len(part) :], decoder.next()
    assert whole is not None
    assert isinstance(whole.body, memoryview)
    assert len(whole.body) == BODY_BYTES_MAX
    assert pool.has(whole.body)
