"""A request whose client leaves while it waits is not run."""

import asyncio
import threading

import pytest

from idunno.models.hosted.web import WebRequest
from idunno.runner.interface import timeouts
from tests.unit.runner.web.gateway import GET, WAIT_S, sending, served

pytestmark = pytest.mark.real_time


def noting(paths):
    async def app(scope, receive, send):
        paths.append(scope["path"])
        await sending(b"ok")(scope, receive, send)

    return app


def blocking(paths, has_begun, may_end):
    def app(environ, start_response):
        paths.append(environ["PATH_INFO"])
        has_begun.set()
        assert may_end.wait(WAIT_S)
        start_response("200 OK", [("Content-Length", "2")])
        return [b"ok"]

    return app


async def open_and_leave(gateway, call, path):
    await gateway.step("open", call, request=WebRequest("GET", path))
    await gateway.step("close", call)


async def test_a_thread_finishes_what_it_has_begun_and_skips_the_rest():
    paths, has_begun, may_end = [], threading.Event(), threading.Event()
    async with served(blocking(paths, has_begun, may_end), threads=1) as gateway:
        await gateway.step("open", 1, request=WebRequest("GET", b"/begun"))
        assert has_begun.wait(WAIT_S)
        await gateway.step("close", 1)
        await open_and_leave(gateway, 2, b"/left")
        may_end.set()
        assert (await gateway.fetch(call=3))[2] == b"ok"
        await gateway.until_idle()
        assert (paths, gateway.failures) == (["/begun", "/"], [])


async def test_a_call_that_is_closed_before_its_task_begins_is_not_run():
    async with served(noting(paths := [])) as gateway:
        await asyncio.gather(gateway.step("open", request=GET), gateway.step("close"))
        await gateway.until_idle()
        assert (paths, gateway.failures) == ([], [])


async def test_a_request_that_is_left_during_a_hold_neither_runs_nor_times_out(monkeypatch, capsys):
    monkeypatch.setattr(timeouts, "call_s", lambda _: 0.0)
    async with served(noting(paths := [])) as gateway:
        gateway.activity.set_held(True)
        await open_and_leave(gateway, 1, b"/left")
        await gateway.step("open", 2, request=GET)  # a tick answers it
        gateway.activity.set_held(False)
        assert (await gateway.step("next", 2))[1] == b"ok"
        await gateway.until_idle()
        assert (paths, gateway.failures, capsys.readouterr().err) == (["/"], [], "")


async def test_an_exception_after_the_client_has_left_is_still_a_failure():
    has_begun, may_end = threading.Event(), threading.Event()

    def app(environ, start_response):
        has_begun.set()
        may_end.wait(WAIT_S)
        raise ValueError

    async with served(app) as gateway:
        await gateway.step("open", request=GET)
        assert has_begun.wait(WAIT_S)
        await gateway.step("close")
        may_end.set()
        await gateway.until_idle()
        assert len(gateway.failures) == 1
