"""What leaves a real process waits for the secondary of its volume."""

import asyncio
import socket
from contextlib import asynccontextmanager

import pytest

from idunno.base.errors import DeadlineExceeded, ModelFailed, NotReady
from idunno.gateway.app_links import AppLinks
from idunno.gateway.channels import gated
from idunno.gateway.control.messages import AppLink, ChannelFree
from idunno.gateway.gated_connection import ConnectionGate, GatedConnection
from idunno.gateway.inference.core.web_calls import AppLost
from idunno.gateway.reader_process import read_here
from idunno.ipc.gate import GateQueue
from idunno.ipc.packets import pair
from tests.integration.gateway.fake_sender import FakeSender
from tests.integration.gateway.web_site import WAIT, send_row, served
from tests.support.worker import until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_runners")]


@asynccontextmanager
async def gated_site(folder, way="local"):
    with FakeSender() as sender:
        async with served(folder, way, sender=sender, has_volume=True) as site:
            (channel,) = site.there.dispatcher._local_channels()
            site.held, site.gated = lambda: len(channel.held_requests()), channel
            await site.post("/")
            yield site, sender


@pytest.mark.parametrize("way", ["local", "link", "relay"])
async def test_responses_wait_in_order_while_later_requests_run(tmp_path, way):
    async with gated_site(tmp_path, way) as (site, sender):
        waiting = []
        for send in (lambda: site.post("/", b"a"), lambda: send_row(site, b"1"), lambda: site.post("/chunks", b"3")):
            sender.write()
            waiting.append(send())
            await until(lambda: site.held() == len(waiting))
        page, row, stream = waiting
        assert (page.finished, row.finished, stream.status) == (False, False, 0)
        sender.acknowledge(1)
        assert ((await page).body, row.finished, stream.status) == (b"a", False, 0)
        stream.has_room = False
        sender.acknowledge()
        await row.ended()
        await until(lambda: stream.body)

        sender.write()
        stream.has_room, size = True, len(stream.body)
        stream.resume()
        await until(site.held)
        assert len(stream.body) == size
        sender.acknowledge()
        assert len((await stream).body) == 300_000


async def test_the_next_batch_runs_while_one_waits(tmp_path):
    async with gated_site(tmp_path) as (site, sender):
        sender.write()
        first = send_row(site, b"1")
        await until(site.held)
        second = send_row(site, b"2")
        await until(lambda: site.held() == 2)
        sender.acknowledge()
        await second.ended()
        assert (first.answer.values, second.answer.values) == ((b'"1"',), (b'"2"',))


@pytest.mark.parametrize("last_gathers", [False, True])
async def test_output_that_gathers_is_asked_for_by_the_next_or_after_its_time(last_gathers):
    with FakeSender() as sender:
        released = []
        queue = GateQueue(asyncio.get_running_loop(), sender.open_gate(), released.append, released.extend)
        await until(queue.is_clear)
        for output in ("first", "last"):
            sender.write()
            queue.put(output, gather_s=0.001 if last_gathers else 60 * (output == "first"))
        await until(lambda: list(sender.wanted.values()) == [2])
        assert released == []
        sender.acknowledge()
        await until(lambda: released == ["first", "last"])
        queue.close()


async def test_a_read_needs_the_lease_and_fails_at_its_deadline(tmp_path):
    async with gated_site(tmp_path) as (site, sender):
        sender.acknowledge(lease_end_ns=0)
        late, read = send_row(site, b"1"), site.post("/")
        await until(lambda: site.held() == 2)
        late.deadline = 0.0
        await late.ended()
        assert (type(late.error), read.finished) == (DeadlineExceeded, False)
        sender.acknowledge()
        assert (await read).status == 200


async def test_nothing_is_released_without_the_sender(tmp_path):
    async with gated_site(tmp_path) as (site, sender):
        running = site.post("/", WAIT)
        await site.notes(lambda notes: notes.count("/") == 2)
        sender.write()
        page, row = site.post("/"), send_row(site, b"1")
        task = asyncio.create_task(site.runner.answer(b"[1]", "json", timeout_s=20))
        await until(lambda: site.held() == 2 and len(sender.wanted) == 2)
        sender.end()
        assert [type((await one).error) for one in (page, running)] == [AppLost] * 2
        assert (type(row.error), row.answer) == (ModelFailed, None)
        with pytest.raises(NotReady):
            await task
        site.runner.kill_for("the test is over")


async def test_the_last_response_outlasts_its_process_and_delays_the_drain(tmp_path):
    async with gated_site(tmp_path) as (site, sender):
        sender.write()
        page = site.post("/", b"last")
        await until(site.held)
        site.there.dispatcher.drain_channel(site.channel.number)
        await site.runner.close()
        await until(lambda: site.gated._has_ended)
        assert site.there.dispatcher.is_busy
        assert ChannelFree(site.channel.number) not in site.to_node
        sender.acknowledge()
        assert (await page).body == b"last"
        await until(lambda: ChannelFree(site.channel.number) in site.to_node)


async def test_the_channel_is_not_read_while_too_much_waits(tmp_path, monkeypatch):
    monkeypatch.setattr(gated, "HELD_BYTES_MAX", 25_000)
    async with gated_site(tmp_path) as (site, sender):
        sender.write()
        pages = [site.post("/", bytes(10_000)) for _ in range(50)]
        await until(lambda: site.gated._is_paused)
        assert site.held() <= 25
        sender.acknowledge()
        assert [len((await page).body) for page in pages] == [10_000] * 50


async def test_the_result_of_a_task_waits(tmp_path):
    async with gated_site(tmp_path) as (site, sender):
        sender.write()
        task = asyncio.create_task(site.runner.answer(b"[1]", "json", timeout_s=20))
        await until(lambda: sender.wanted)
        assert not task.done()
        sender.acknowledge()
        await task


async def test_a_call_on_a_link_waits(tmp_path):
    with FakeSender() as caller:
        async with served(tmp_path) as site:
            links, (channel, containers) = AppLinks(site.service, read_here), pair()
            links.change([AppLink("caller", "m", is_web_app=True)])
            links.open("caller", "m", channel, caller.open_gate())
            own, given = socket.socketpair()
            with given:
                socket.send_fds(containers, [b"\n"], [given.fileno()])
            reader, writer = await asyncio.open_connection(sock=own)

            async def call_after_write(path):
                caller.write()
                writer.write(b"POST %b HTTP/1.1\r\nhost: m\r\ncontent-length: 2\r\n\r\nok" % path)
                await until(lambda: caller.wanted)

            await call_after_write(b"/first")
            assert await site.notes() == []
            caller.acknowledge()
            assert (await reader.readuntil(b"\r\n\r\nok")).startswith(b"HTTP/1.1 200")
            await call_after_write(b"/second")
            caller.end()
            assert (await reader.read(), await site.notes()) == (b"", ["/first"])
            writer.close()
            containers.close()
            await until(lambda: channel.fileno() < 0)
            links.change([])


async def test_a_protocol_that_takes_a_link_over_gets_no_more_than_it_wants():
    class Splice(asyncio.BufferedProtocol):
        def get_buffer(self, sizehint):
            return buffer

        def buffer_updated(self, nbytes):
            pieces.append(bytes(buffer[:nbytes]))
            connection.pause_reading()

    buffer, pieces, (own, given) = bytearray(4), [], socket.socketpair()
    with FakeSender() as sender, own:
        gate = ConnectionGate(sender.open_gate())
        connection = GatedConnection(gate, asyncio.Protocol())
        await asyncio.get_running_loop().connect_accepted_socket(lambda: connection, given)
        connection.set_protocol(Splice())
        sender.write()
        own.send(b"abcdef")
        await until(lambda: sender.wanted)
        assert pieces == []
        sender.acknowledge()
        await until(lambda: pieces)
        assert pieces == [b"abcd"]
        connection.resume_reading()
        await until(lambda: pieces == [b"abcd", b"ef"])
        connection.close()
        gate.queue.close()
