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

from idunno.base.buffers import HUGE_BYTES, ROOM_BYTES, ROOMS_MAX, Rooms
from idunno.wire import frames
from idunno.wire.calls import BODY_BYTES_MAX
from idunno.wire.frames import FrameDecoder, Kind, frame_head


@pytest.fixture(autouse=True)
def rooms(monkeypatch: pytest.MonkeyPatch) -> Rooms:
    """Those of this test alone."""
    rooms = Rooms()
    monkeypatch.setattr(frames, "room", rooms.lend)
    return rooms


def test_a_room_is_lent_again_once_its_last_view_is_gone(rooms: Rooms) -> None:
    first = rooms.lend(ROOM_BYTES)
    first[:3] = b"abc"
    part = first.toreadonly()[:2]
    assert rooms.lend(ROOM_BYTES).obj is not first.obj
    held = id(first.obj)
    del first
    assert all(id(rooms.lend(ROOM_BYTES).obj) != held for _ in range(3))
    assert bytes(part) == b"ab"
    del part
    assert any(id(rooms.lend(ROOM_BYTES - 1).obj) == held for _ in range(3))
    assert len(rooms) == 2


def test_a_connection_that_ends_in_the_middle_of_a_frame_gives_its_room_back(rooms: Rooms) -> None:
    decoder = FrameDecoder()
    begun = frame_head(Kind.ITEM, 1, 0, BODY_BYTES_MAX - 100) + bytes(100)
    decoder.buffer()[: len(begun)] = begun
    decoder.received(len(begun))
    assert decoder.next() is None
    rooms.lend(ROOM_BYTES)
    assert len(rooms) == 2
    decoder.drop()
    for _ in range(4):
        rooms.lend(ROOM_BYTES)
    assert len(rooms) == 2


def test_what_is_kept_is_bounded_and_what_is_small_does_not_take_a_room(rooms: Rooms) -> None:
    lent = [rooms.lend(ROOM_BYTES) for _ in range(ROOMS_MAX + 3)]
    assert len(rooms) == ROOMS_MAX
    assert len({id(view.obj) for view in lent}) == len(lent)
    lent.clear()
    small = rooms.lend(ROOM_BYTES // 2)
    assert isinstance(small.obj, bytearray)
    assert len(small) == ROOM_BYTES // 2
    assert isinstance(rooms.lend(ROOM_BYTES + 1).obj, bytearray)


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


def test_threads_that_ask_at_once_get_different_rooms(rooms: Rooms) -> None:
    def ask(number: int) -> bool:
        view = rooms.lend(ROOM_BYTES)
        mine = number.to_bytes(8, "big")
        for at in range(0, ROOM_BYTES, 64 * 1024):
            view[at : at + 8] = mine
        return all(view[at : at + 8] == mine for at in range(0, ROOM_BYTES, 64 * 1024))

    with ThreadPoolExecutor(8) as pool:
        assert all(pool.map(ask, range(2_000)))


def test_each_room_is_memory_of_its_own_that_begins_at_a_page(rooms: Rooms) -> None:
    lent = [rooms.lend(ROOM_BYTES) for _ in range(ROOMS_MAX)]
    begins = sorted(ctypes.addressof(view.obj) for view in lent if isinstance(view.obj, ctypes.Array))
    assert len(begins) == ROOMS_MAX
    assert not any(begin % mmap.PAGESIZE for begin in begins)
    assert all(later - earlier >= ROOM_BYTES for earlier, later in itertools.pairwise(begins))


@pytest.mark.skipif(not hasattr(mmap, "MADV_DONTNEED"), reason="this system takes no memory back")
def test_memory_that_was_not_needed_for_a_while_goes_back_and_never_under_a_view(rooms: Rooms) -> None:
    def lend(count: int) -> list[memoryview]:
        return [rooms.lend(ROOM_BYTES) for _ in range(count)]

    for view in (lent := lend(ROOMS_MAX)):
        view[:1] = b"x"
    kept = lent[20]
    del lent, view
    for _ in range(3):
        rooms.rest()
    assert bytes(kept[:1]) == b"x"
    del kept
    for view in (lent := lend(ROOMS_MAX)):
        view[:1] = b"x"
    del lent, view
    rooms.rest()  # all were needed since the last time
    lend(2)
    rooms.rest()
    left = [bytes(view[:1]) for view in lend(ROOMS_MAX)]
    assert left[:2] == [b"x", b"x"]
    assert left.count(b"x") <= HUGE_BYTES // ROOM_BYTES + 1


@pytest.mark.slow
def test_a_forked_process_has_rooms_of_its_own() -> None:
    code = """
import os, threading, time
from idunno.base import buffers
held = buffers.room(buffers.ROOM_BYTES)
threading.Thread(target=lambda: [buffers.room(buffers.ROOM_BYTES) for _ in iter(int, 1)], daemon=True).start()
for _ in range(20):
    if (child := os.fork()) == 0:
        buffers.room(buffers.ROOM_BYTES)[:] = bytes(buffers.ROOM_BYTES)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
"""
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)


def test_the_largest_body_lies_in_a_room_together_with_its_header(rooms: Rooms) -> None:
    frame, decoder = frame_head(Kind.ITEM, 1, 300, BODY_BYTES_MAX) + bytes(300 + BODY_BYTES_MAX), FrameDecoder()
    while frame:
        part = frame[: len(decoder.buffer())]
        decoder.buffer()[: len(part)] = part
        decoder.received(len(part))
        frame, whole = frame[len(part) :], decoder.next()
    assert whole is not None
    assert isinstance(whole.body, memoryview)
    assert len(whole.body) == BODY_BYTES_MAX
    assert rooms.has(whole.body)
