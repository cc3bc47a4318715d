"""A real process between its requests, as for a copy of its volume."""

import asyncio

import pytest

from idunno.gateway.inference.core.request import Body
from idunno.worker.child import hold
from tests.integration.gateway.test_web_requests import WAIT, every_way, served
from tests.support.worker import until
from tests.unit.gateway.fake_replicas import Request

pytestmark = pytest.mark.slow


def send_row(site, value):
    row = Request()
    row.content = Body(b"[%b]" % value, "json")
    site.here.dispatcher.submit(row)
    return row


@every_way
async def test_requests_and_rows_wait_for_a_hold_which_waits_for_no_event_stream(tmp_path, way):
    async with served(tmp_path, way) as site:
        events = site.post("/events")
        await until(lambda: events.status)
        async with site.runner.between_requests() as is_at_rest:
            assert is_at_rest
            request, row = site.post("/"), send_row(site, b"{}")
            await until(lambda: request.finished or request.operation.pin)
            assert (request.finished, row.finished) == (False, False)
        await row.ended()
        assert ((await request).status, row.answer.values, events.finished) == (200, (b"{}",), False)
        events.cancel()


async def test_a_hold_waits_for_the_work_after_a_response(tmp_path):
    async with served(tmp_path) as site:
        for path in ("/background", "/thread", "/task"):
            await site.post(path)
            async with site.runner.between_requests() as is_at_rest:
                assert is_at_rest
            assert (await site.notes())[-2:] == [path, "saved"]


@pytest.mark.parametrize("is_row", [False, True])
async def test_a_hold_gives_up_on_a_long_request_and_ends_when_cancelled(tmp_path, monkeypatch, is_row):
    async with served(tmp_path) as site:
        long = send_row(site, WAIT) if is_row else site.post("/", WAIT)
        before = len(await site.notes(lambda notes: notes))
        monkeypatch.setattr(hold, "FINISH_S", 0.3)
        async with site.runner.between_requests() as is_at_rest:
            assert not is_at_rest
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0), site.runner.between_requests():
                pass
        assert len(await site.notes()) == before
        await site.post("/open")
        await until(lambda: long.finished)


async def test_held_time_is_no_timeout(tmp_path):
    async with served(tmp_path, toml="timeout = 1") as site:
        async with site.runner.between_requests():
            request = site.post("/")
            task = asyncio.create_task(site.runner.answer(b"[{}]", "json", timeout_s=1))
            assert not (await asyncio.wait([task], timeout=1.5))[0]
        assert ((await request).status, (await task).outputs) == (200, b"{}\n")
