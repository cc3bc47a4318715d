"""The stops of real processes that only save resources, and so never cut any work."""

import asyncio
import os
import signal
from contextlib import asynccontextmanager

import pytest

from tests.integration.gateway.web_site import WAIT, send_row, served
from tests.support.worker import until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_runners")]


class Gateway:
    """A Listener whose answers the test gives. The process keeps getting requests."""

    def __init__(self):
        self.calls, self.is_drained, self.is_idle = [], asyncio.Event(), asyncio.get_running_loop().create_future()

    def channel_reopened(self, channel):
        self.calls.append("opened")

    async def channel_closes(self, channel, *, without_deadline=False):
        self.calls.append("no deadline" if without_deadline else "drain")
        if without_deadline:
            await self.is_drained.wait()

    async def close_if_idle(self, channel):
        self.calls.append("asked")
        return await self.is_idle

    def channel_closed(self, channel):
        self.is_drained.set()


@asynccontextmanager
async def app(folder, **settings):
    async with served(folder, **settings) as site:
        site.gateway = site.channels.listener = Gateway()
        yield site


async def at_rest(site):
    """Returns the time of its last request."""
    await until(lambda: site.channel.activity.is_at_rest and not site.runner._process.online.has_work)
    return site.runner.last_request_s


async def begin_patiently(site):
    closing = asyncio.create_task(site.runner.close_when_done())
    await until(lambda: site.gateway.calls == ["no deadline"])
    return closing


async def test_a_patient_stop_waits_for_the_gateway_and_then_for_the_process(tmp_path):
    async with app(tmp_path) as site:
        request = site.post("/", WAIT)
        await site.notes(lambda notes: notes)
        closing = await begin_patiently(site)
        site.gateway.is_drained.set()
        assert not (await asyncio.wait([closing], timeout=0.3))[0]
        assert not site.runner.is_stopping
        await site.post("/thread")
        await site.post("/open")
        await until(lambda: site.runner.has_long_work)
        await closing
        assert (request.status, site.gateway.calls) == (200, ["no deadline"])
        assert site.runner.has_ended_cleanly
        assert not site.channels.stops.kills


@pytest.mark.parametrize("is_drained", [False, True])
@pytest.mark.parametrize("order", ["close", "cap"])
async def test_an_order_ends_the_patience(tmp_path, order, is_drained):
    async with app(tmp_path) as site:
        site.post("/events")
        await site.notes(lambda notes: notes)
        closing = await begin_patiently(site)
        if is_drained:
            site.gateway.is_drained.set()
        if order == "cap":
            site.channels.stops.cap(drain_s=5, wait_s=5, remedy="")
        await (site.runner.close() if order == "close" else closing)
        await closing
        assert site.gateway.calls == ["no deadline", "drain"]
        assert site.runner.has_ended_cleanly


async def test_a_crash_ends_a_patient_stop_and_is_no_failed_stop(tmp_path):
    async with app(tmp_path) as site:
        closing = await begin_patiently(site)
        os.kill(site.runner.pid, signal.SIGKILL)
        await closing
        assert "signal 9" in site.runner.exit_reason
        assert not site.channels.stops.kills
        assert await site.runner.withdraw_if_idle(0)


async def test_only_an_idle_process_is_withdrawn(tmp_path):
    async with app(tmp_path) as site:
        runner, now_s = site.runner, asyncio.get_running_loop().time
        row = send_row(site, WAIT)
        await site.notes(lambda notes: notes)
        assert not await runner.withdraw_if_idle(now_s() + 60)
        await site.post("/open")
        await until(lambda: row.finished)
        last_s = await at_rest(site)
        assert not await runner.withdraw_if_idle(last_s - 0.01)
        assert not site.gateway.calls
        site.gateway.is_idle.set_result(True)
        assert await runner.withdraw_if_idle(last_s)
        await runner.close()
        assert runner.has_ended_cleanly


async def test_a_request_that_slips_in_reopens_the_channel(tmp_path):
    async with app(tmp_path) as site:
        withdrawing = asyncio.create_task(site.runner.withdraw_if_idle(0))
        await until(lambda: site.gateway.calls)
        await site.post("/")
        site.gateway.is_idle.set_result(True)
        assert not await withdrawing
        assert site.gateway.calls == ["asked", "opened"]


async def test_checks_do_not_keep_an_app_awake(tmp_path):
    async with app(tmp_path, health="/health") as site:
        runner = site.runner
        await site.post("/")
        last_s, cpu_s = await at_rest(site), runner.cpu_s
        await runner.self_test(timeout_s=30)
        async with runner.between_requests():
            pass
        checks = site.printed.count("checked")
        await until(lambda: site.printed.count("checked") > checks + 3)
        assert (runner.last_request_s, runner.has_long_work) == (last_s, False)
        assert last_s > 0
        assert runner.cpu_s >= cpu_s > 0


async def test_a_quiet_stream_advances_the_time_of_the_last_request(tmp_path):
    async with app(tmp_path) as site:
        stream = site.post("/events")
        await until(lambda: stream.status)
        opened_s = asyncio.get_running_loop().time()
        await until(lambda: site.runner.last_request_s > opened_s + 0.2)


async def test_the_wake_of_a_links_target_counts_in_no_timeout(tmp_path):
    async with served(tmp_path, toml="timeout = 0.5") as site:
        site.channel.add_link("m", "target")
        with site.channels.waking("target"):
            request, row = site.post("/", WAIT), send_row(site, WAIT)
            await site.notes(lambda notes: len(notes) == 2)
            task = asyncio.create_task(site.runner.answer(b"[{}]", "json", timeout_s=0.5))
            assert not (await asyncio.wait([task], timeout=1))[0]
            assert not request.finished
            await site.post("/open")
            assert ((await request).status, (await task).outputs) == (200, b"{}\n")
            await until(lambda: row.finished)


async def test_the_wake_of_another_model_pauses_no_timeout(tmp_path):
    async with served(tmp_path, toml="timeout = 0.2") as site:
        site.channel.add_link("m", "target")
        with site.channels.waking("target"):
            pass
        with site.channels.waking("other"):
            site.post("/", WAIT)
            await until(lambda: any("cancels" in line for line in site.printed))
