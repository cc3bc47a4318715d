# Packets between two processes: what arrives, what is refused, and what is left when one side ends.
from __future__ import annotations

import os
import socket

import pytest

from idunno.base.descriptors import read
from idunno.base.errors import DecodeError
from idunno.base.memory_files import memory_file
from idunno.ipc.packets import INLINE_BYTES, Ended, Packets, close_all, pair
from idunno.worker.hosting.channels import ProcessChannel


def ends() -> tuple[Packets, Packets]:
    here, there = pair()
    return Packets(here), Packets(there)


@pytest.mark.parametrize("head", [b"h", b"h" * (INLINE_BYTES + 1)])
@pytest.mark.parametrize("size", [0, 1, INLINE_BYTES - 1, INLINE_BYTES, 3_000_000])
def test_a_packet_arrives_whole_with_its_descriptors(head: bytes, size: int) -> None:
    here, there = ends()
    reading, writing = os.pipe()
    data = os.urandom(size)
    assert here.send(head, [data[: size // 2], data[size // 2 :]], [writing])
    packet = there.receive()
    assert packet is not None
    assert (packet.head, bytes(packet.data)) == (head, data)
    os.write(packet.descriptors[0], b"!")
    assert os.read(reading, 1) == b"!"
    close_all((reading, writing, *packet.descriptors))
    assert there.receive() is None
    here.close()
    with pytest.raises(Ended):
        there.receive()
    with pytest.raises(Ended):
        there.send(b"h")
    there.close()


def test_a_file_is_used_again_only_when_all_packets_are_read() -> None:
    here, there = ends()
    contents = [letter * size * INLINE_BYTES for letter, size in ((b"a", 3), (b"b", 2), (b"c", 4), (b"d", 2))]
    for content in contents[:2]:
        assert here.send(b"h", [content], reuse_file=True)
        assert bytes(there.receive().data) == content
    assert here.send(b"h", [contents[2]], reuse_file=True)
    assert here.send(b"h", [contents[3]])
    assert [bytes(there.receive().data) for _ in range(2)] == contents[2:]
    here.close()
    there.close()


def test_what_was_sent_before_the_end_is_still_read() -> None:
    here, there = ends()
    assert there.send(b"never read")
    assert here.send(b"last word")
    here.close()
    packet = there.receive()
    assert packet is not None
    assert packet.head == b"last word"
    with pytest.raises(Ended):
        there.receive()
    there.close()


def test_a_side_that_reads_nothing_holds_up_nobody() -> None:
    here, there = ends()
    sent = 0
    while here.send(b"h" * 10_000):
        sent += 1
    assert sent > 5
    assert there.receive() is not None
    here.close()
    there.close()


@pytest.mark.parametrize("content", [b"x", b"\xff" * 8, b"\x05\0\0\0\0\0\0\0abc", b"\1\0\0\0\1\0\0\0h", b"x" * 200_000])
def test_what_is_no_packet_is_a_decode_error(content: bytes) -> None:
    here, there = pair()
    packets = Packets(there)
    here.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)
    here.send(content)
    with pytest.raises(DecodeError):
        packets.receive()
    here.close()
    packets.close()


def test_a_sender_that_cuts_its_file_harms_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    here, there = ends()
    file, data = memory_file("kept"), b"d" * 2 * INLINE_BYTES
    monkeypatch.setattr("idunno.ipc.packets.memory_file", lambda _: os.dup(file))
    assert here.send(b"h", [data])
    packet = there.receive()
    os.ftruncate(file, 0)
    assert bytes(packet.data) == data

    assert here.send(b"h", [data])
    monkeypatch.setattr("idunno.ipc.packets.read", lambda *where: os.ftruncate(file, 5) or read(*where))
    with pytest.raises(DecodeError, match="was cut"):
        there.receive()
    os.close(file)
    here.close()
    there.close()


def test_the_page_that_a_process_shares_with_its_node_cannot_be_cut() -> None:
    channel = ProcessChannel()
    with pytest.raises(PermissionError):
        os.ftruncate(channel.descriptors[1], 0)
    channel.inherited()
    channel.close()
