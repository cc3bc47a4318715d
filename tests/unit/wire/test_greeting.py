# The greeting admits release 0.8.0 and later ones, and refuses all others before any request.
from __future__ import annotations

import asyncio

import pytest

from idunno.base.errors import DecodeError, Incompatible
from idunno.base.version import OLDEST_PEER
from idunno.wire.calls import BODY_BYTES_MAX
from idunno.wire.codec import decode, decode_error, encode, encode_request
from idunno.wire.frames import Frame, FrameDecoder, Kind
from idunno.wire.rpc import connect_unix
from tests.unit.wire.support import ECHO, Text, encode_frame, serving_unix

pytestmark = pytest.mark.real_time

OF_0_7_0 = {"name": "n1", "wire": 1, "body_bytes_max": BODY_BYTES_MAX}
OF_0_1_0 = OF_0_7_0 | {"records": 1, "near": {"path": b"/none/near.sock", "ticket": bytes(32)}}
OF_0_8_0 = OF_0_7_0 | {"echoes": True}
REQUEST = Frame(Kind.REQUEST, 1, encode_request(ECHO.name, 5_000, Text("hi")))


def greeting(fields):
    return Frame(Kind.NOTIFY, 0, encode(fields))


async def frames_of(reader):
    decoder = FrameDecoder()
    while data := await reader.read(len(decoder.buffer())):
        decoder.buffer()[: len(data)] = data
        decoder.received(len(data))
        while (frame := decoder.next()) is not None:
            yield frame


async def answers_to(*frames):
    """Up to the first response, or until the node closes the connection."""
    async with serving_unix() as (path, _, _):
        reader, writer = await asyncio.open_unix_connection(path)
        writer.write(b"".join(map(encode_frame, frames)))
        answers = []
        async for frame in frames_of(reader):
            answers.append(frame)
            if frame.kind is Kind.RESPONSE:
                break
        writer.close()
    return answers


async def test_a_caller_of_the_previous_release_is_served_with_echoes_and_whole_frames():
    first, response = await answers_to(greeting(OF_0_8_0), REQUEST)
    assert decode(first.header, dict).items() >= {"echoes": True, "body_bytes_max": BODY_BYTES_MAX}.items()
    assert decode(response.header, Text).text == "hi"


@pytest.mark.parametrize("fields", [OF_0_7_0, OF_0_1_0])
async def test_an_older_caller_gets_the_upgrade_step_in_place_of_a_greeting(fields):
    (refusal,) = await answers_to(greeting(fields), REQUEST)
    assert (refusal.kind, refusal.request) == (Kind.ERROR, 0)
    error = decode_error(refusal.header)
    assert isinstance(error, Incompatible)
    assert OLDEST_PEER in str(error)


async def test_no_request_is_served_before_the_greeting():
    (refusal,) = await answers_to(REQUEST)
    assert isinstance(decode_error(refusal.header), DecodeError)


@pytest.mark.parametrize("fields", [OF_0_7_0, OF_0_1_0])
async def test_an_older_node_is_sent_no_request(fields, tmp_path):
    received = asyncio.get_running_loop().create_future()

    async def older(reader, writer):
        writer.write(encode_frame(greeting(fields)))
        received.set_result([frame.kind async for frame in frames_of(reader)])
        writer.close()

    path = str(tmp_path / "older.sock")
    async with await asyncio.start_unix_server(older, path):
        with pytest.raises(Incompatible, match=f"n1 .*{OLDEST_PEER}"):
            await connect_unix(path, timeout_s=5.0)
        assert await received == [Kind.NOTIFY]
