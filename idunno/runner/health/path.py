"""Calls a web app's health path: until it passes at the load, and then periodically.

Rule 1: a check bypasses the channel, so it is no traffic. It waits in a thread of its own, so it
        also notices a blocked loop.
Rule 2: its timeout runs only while the process has no other work. A busy process is not sick.
Rule 3: an app may insist on its host name, on TLS or on a final slash. The load finds a request
        that passes. No redirect is followed, since a login page would pass.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import wait
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.ipc.activity import Symptom, path_failure
from idunno.models.hosted.web import WebRequest, path_and_query
from idunno.runner.interface import timeouts
from idunno.runner.interface.web import WebApp

CHECK_S: Final = 5.0
TIMEOUT_S: Final = 10.0
READY_S: Final = 20.0
"""How long after its start an app may take to pass, unless it has a load timeout of its own."""
REJECTED_S: Final = 3.0
"""The same for a status that waiting rarely changes, such as 404."""
STEP_S: Final = 0.5
BAD_REQUEST: Final = 400
TOO_MANY_REQUESTS: Final = 429
SERVER_ERROR: Final = 500
REDIRECTS: Final = range(300, 400)
REJECTIONS: Final = (*REDIRECTS, 400, 401, 402, 403, 404, 405, 421)


class Unhealthy(ModelFailed):
    """An app has started, but does not pass its health path."""


class HealthPath:
    """The health path of the app in this process."""

    def __init__(self, app: WebApp, path: str, hosts: tuple[str, ...] = ()) -> None:
        self._app, self._path, self._hosts = app, path, ("localhost", *hosts)
        self._request = _request_for("localhost", path)

    def await_ready(self, ready_s: float) -> None:
        """Raises Unhealthy unless a check passes within this time."""
        began_s = timeouts.load_clock_s()
        status = 0
        while True:
            status = self._find_request(began_s + ready_s) or status
            if _passes(status):
                return
            waited_s = timeouts.load_clock_s() - began_s
            if status in REJECTIONS and waited_s >= REJECTED_S:
                raise Unhealthy(f"{path_failure(self._path, status)}: {self._advice(status)}")
            if waited_s + 2 * STEP_S >= ready_s:
                hint = f"if it needs more than {ready_s:.0f} s to become ready, {timeouts.advice('load_timeout')}"
                raise Unhealthy(f"{path_failure(self._path, status)}; {hint}")
            time.sleep(STEP_S)

    def is_broken(self) -> bool:
        """Whether it keeps responding 500, as after an exception. Any other status may be meant."""
        began_s = timeouts.load_clock_s()
        while self._find_request(began_s + READY_S) == SERVER_ERROR:
            if timeouts.load_clock_s() - began_s >= REJECTED_S:
                return True
            time.sleep(STEP_S)
        return False

    def watch(self, report: Callable[[Symptom | None], None], is_busy: Callable[[], bool]) -> None:
        threading.Thread(target=self._check_for_ever, args=(report, is_busy), name="health", daemon=True).start()

    def _find_request(self, until_s: float) -> int:
        """Try requests until the app does not reject one. Returns the most telling status."""
        rejection = BAD_REQUEST  # as for a wrong host
        for host in self._hosts:
            plain = _request_for(host, self._path)
            status = self._try(plain, until_s)
            if status not in REJECTIONS:
                return status
            if status in REDIRECTS:
                for request in _variants_of(plain):
                    if (its_status := self._try(request, until_s)) not in REJECTIONS:
                        return its_status
            if status != BAD_REQUEST:
                rejection = status
        return rejection

    def _try(self, request: WebRequest, until_s: float) -> int:
        self._request = request
        return self._check(STEP_S, lambda: timeouts.load_clock_s() < until_s)

    def _advice(self, status: int) -> str:
        if status in REDIRECTS:
            return "name the path to which it redirects, or another that responds with 2xx"
        return f"it must answer a plain GET for {' or '.join(self._hosts)} with 2xx"

    def _check_for_ever(self, report: Callable[[Symptom | None], None], is_busy: Callable[[], bool]) -> None:
        failing_since_s: float | None = None
        while True:
            time.sleep(CHECK_S)
            if self._app.is_closed:
                return
            status = self._check(TIMEOUT_S, is_busy)
            if _passes(status) or status == TOO_MANY_REQUESTS:
                if failing_since_s is not None:
                    sys.stderr.write(f"info: idunno: its health path {self._path} passes again\n")
                failing_since_s = None
                report(None)
                continue
            if failing_since_s is None:
                sys.stderr.write(f"idunno: {path_failure(self._path, status)}\n")
                failing_since_s = time.monotonic() - (0 if status else TIMEOUT_S)
            report(Symptom(time.monotonic() - failing_since_s, status=status))

    def _check(self, timeout_s: float, is_excused: Callable[[], bool]) -> int:
        """The status of one request; 0: there was no response in time."""
        response = self._app.begin(self._app.status_of(self._request, b""))
        while not wait([response], STEP_S).done:
            if not is_excused():
                timeout_s -= STEP_S
            if timeout_s <= 0:
                response.cancel()
                return 0
        return 0 if response.cancelled() else response.result()


def _request_for(host: str, target: str) -> WebRequest:
    path, query = path_and_query(target)
    headers = [(b"host", host.encode()), (b"user-agent", b"idunno-health")]
    return WebRequest("GET", path, query, headers, client=("127.0.0.1", 0), server=(host, 80))


def _variants_of(request: WebRequest) -> list[WebRequest]:
    """The request with TLS, with its final slash added or removed, and with both."""
    secure = replace(request, scheme="https")
    if request.path == b"/":
        return [secure]
    path = request.path[:-1] if request.path.endswith(b"/") else request.path + b"/"
    return [secure, replace(request, path=path), replace(secure, path=path)]


def _passes(status: int) -> bool:
    return 200 <= status < 300
