# A peer of another release: it gets no more than it takes, and is talked to in TLS though it could
# leave it.
from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from idunno.base.errors import DecodeError
from idunno.wire.calls import BODY_BYTES_ASSUMED, BODY_BYTES_MAX, Empty, Method, Role
from idunno.wire.codec import Greeting, decode, encode
from idunno.wire.frames import Frame, FrameDecoder, Kind
from idunno.wire.rpc import connect_tcp, connect_unix
from idunno.wire.streams import parts
from tests.unit.wire.support import ECHO, LOOPS, Text, cluster, encode_frame, serving_tls

TAKE = Method("test.take", Empty, Empty, Role.ANYONE)


@pytest.mark.real_time
async def test_a_node_that_takes_less_gets_a_large_item_in_parts(tmp_path: Path) -> None:
    got: list[bytes] = []

    async def older(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(
            encode_frame(Frame(Kind.NOTIFY, 0, encode({"name": "n1", "wire": 1, "body_bytes_max": BODY_BYTES_ASSUMED})))
        )
        decoder = FrameDecoder(body_bytes_max=BODY_BYTES_ASSUMED)
        while data := await reader.read(len(decoder.buffer())):
            decoder.buffer()[: len(data)] = data
            decoder.received(len(data))
            while (frame := decoder.next()) is not None:
                if frame.kind is Kind.ITEM:
                    got.append(bytes(frame.body))
                elif frame.kind is Kind.END:
                    writer.write(encode_frame(Frame(Kind.RESPONSE, frame.request, encode(Empty()))))
        writer.close()

    path = str(tmp_path / "older.sock")
    async with await asyncio.start_unix_server(older, path):
        connection = await connect_unix(path, timeout_s=5.0)
        async with connection.open(TAKE, Empty(), timeout_s=5.0) as stream:
            await stream.send(bytes(BODY_BYTES_MAX), b"note")
            await stream.send(b"end")
            await stream.end()
            await stream.response()
        await connection.close()
    assert [len(part) for part in got] == [BODY_BYTES_ASSUMED] * (BODY_BYTES_MAX // BODY_BYTES_ASSUMED) + [3]


@pytest.mark.parametrize("loop", LOOPS)
async def test_a_node_that_offers_to_leave_tls_is_talked_to_in_tls(loop: str) -> None:
    """Its greeting names records of its own and a Unix socket; both were offers."""
    home = cluster("home")
    offers = {"name": "n1", "wire": 1, "records": 1, "near": {"path": b"/none/near.sock", "ticket": bytes(32)}}
    came: list[Kind] = []

    async def older(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(encode_frame(Frame(Kind.NOTIFY, 0, encode(offers))))
        decoder = FrameDecoder()
        while data := await reader.read(len(decoder.buffer())):
            decoder.buffer()[: len(data)] = data
            decoder.received(len(data))
            while (frame := decoder.next()) is not None:
                came.append(frame.kind)
                if frame.kind is Kind.REQUEST:
                    writer.write(encode_frame(Frame(Kind.RESPONSE, frame.request, encode(Text("in TLS")))))
        writer.close()

    async with await asyncio.start_server(older, "127.0.0.1", 0, ssl=home.server_context()) as server:
        port = server.sockets[0].getsockname()[1]
        caller = await connect_tcp("127.0.0.1", port, home.client_context(home.other_node), timeout_s=5)
        assert (await caller.call(ECHO, Text(), timeout_s=5)).text == "in TLS"
        await caller.close()
    assert came == [Kind.NOTIFY, Kind.REQUEST]


@pytest.mark.real_time
async def test_a_greeting_offers_no_older_caller_to_leave_tls() -> None:
    home = cluster("home")

    async with serving_tls(home) as (port, _, _):
        context = home.client_context(home.other_node)
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context, server_hostname="")
        decoder = FrameDecoder()
        while (frame := decoder.next()) is None:
            data = await reader.read(len(decoder.buffer()))
            decoder.buffer()[: len(data)] = data
            decoder.received(len(data))
        writer.close()
    greeting = decode(frame.header, dict)
    assert greeting["name"] == "n1"
    assert not greeting.keys() & {"records", "near"}


@pytest.mark.parametrize("said", [-1, 0, 1, BODY_BYTES_MAX * 1000])
def test_a_greeting_that_says_nonsense_makes_items_neither_tiny_nor_too_large(said: int) -> None:
    greeting = decode(encode({"name": "n1", "wire": 1, "body_bytes_max": said}), Greeting)
    assert BODY_BYTES_ASSUMED <= greeting.takes_bytes() <= BODY_BYTES_MAX
    with pytest.raises(DecodeError):
        decode(encode({"body_bytes_max": "much"}), Greeting)


def test_an_empty_item_is_one_part() -> None:
    assert parts(b"", 10) == [b""]
    assert parts(b"0123456789", 10) == [b"0123456789"]
    assert parts(b"0123456789a", 10) == [b"0123456789", b"a"]
