# A body that its handler reads while it arrives.
from __future__ import annotations

import asyncio

import pytest

from idunno.base.errors import DecodeError, InvalidArgument
from idunno.gateway.http import config
from idunno.gateway.http.uploads import BUFFER_BYTES
from tests.unit.gateway.transport import Client, one_request

pytestmark = pytest.mark.virtual_time


def begin(size):
    client, request = one_request(b"POST /up HTTP/1.1\r\nhost: a\r\ncontent-length: %d\r\n\r\n" % size, b"/up")
    return client.connection.site, client, request


async def test_the_client_waits_for_the_reader_and_keeps_its_connection():
    site, client, request = begin(3 * BUFFER_BYTES)
    client.send(bytes(BUFFER_BYTES))
    site.set_time(site.now + 1000, "")
    client.connection.check_timeouts()
    assert not client.transport.is_reading
    assert len(await request.upload.read(2 * BUFFER_BYTES)) == BUFFER_BYTES
    reading = asyncio.create_task(request.upload.read(BUFFER_BYTES))
    assert not (await asyncio.wait([reading], timeout=1))[0]
    assert client.transport.is_reading
    client.send(bytes(2 * BUFFER_BYTES))
    assert len(await reading) == BUFFER_BYTES
    assert [len(await request.upload.read(BUFFER_BYTES)) for _ in range(2)] == [BUFFER_BYTES, 0]
    request.respond(b"stored")
    assert [body for _, _, body in client.answers()] == [b"stored"]
    assert (site.memory.used, client.transport.is_reading, client.transport.closed) == (0, True, False)


async def test_a_refusal_is_sent_before_the_end_of_the_body():
    site, client, request = begin(2 * config.BODY_BYTES_MAX)
    client.send(bytes(BUFFER_BYTES))
    request.refuse(InvalidArgument("no"))
    client.send(b"more")
    assert [(status, headers["connection"]) for status, headers, _ in client.answers()] == [(400, "close")]
    assert (site.memory.used, client.transport.is_reading, client.transport.ended) == (0, True, True)


@pytest.mark.parametrize("end", [Client.leave, Client.half_close])
async def test_a_body_that_is_cut_off_has_no_end(end):
    site, client, request = begin(2 * BUFFER_BYTES)
    client.send(b"some")
    end(client)
    with pytest.raises(DecodeError):
        await request.upload.read(10)
    assert site.memory.used == 0
