"""Calls a web app's health path: until it passes at the load, and then periodically.

Rule 1: a check bypasses the channel, so it is no traffic. It waits in a thread of its own, so it
        also notices a blocked loop.
Rule 2: its timeout runs only while the process has no other work. A busy process is not sick.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import wait
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.ipc.activity import Symptom, path_failure
from idunno.models.hosted.web import WebRequest, path_and_query
from idunno.models.timeouts import how_to_raise
from idunno.runner.interface.web import WebApp

CHECK_S: Final = 5.0
TIMEOUT_S: Final = 10.0
READY_S: Final = 20.0
"""How long after its start an app may take to pass, unless model.toml has a `load_timeout`."""
REJECTED_S: Final = 3.0
"""The same for a status that waiting rarely changes, such as 404."""
STEP_S: Final = 0.5
TOO_MANY_REQUESTS: Final = 429


class Unhealthy(ModelFailed):
    """An app has started, but does not pass its health path."""


class HealthPath:
    """The health path of the app in this process."""

    def __init__(self, app: WebApp, path: str) -> None:
        self._app, self._path, self._scheme = app, path, "http"

    def await_ready(self, ready_s: float) -> None:
        """Raises Unhealthy unless a check passes within this time."""
        began_s = time.monotonic()
        status = 0
        while True:
            status = self._check(began_s + ready_s - time.monotonic(), lambda: False) or status
            if _passes(status):
                return
            waited_s = time.monotonic() - began_s
            if 300 <= status < 400:  # it may insist on TLS
                self._scheme = "https"
            if 300 <= status <= 405 and waited_s >= REJECTED_S:
                raise Unhealthy(
                    f"{path_failure(self._path, status)}: it must answer a plain GET for localhost with 2xx"
                )
            if waited_s + 2 * STEP_S >= ready_s:
                hint = f"if it needs more than {ready_s:.0f} s to become ready, {how_to_raise('load_timeout')}"
                raise Unhealthy(f"{path_failure(self._path, status)}; {hint}")
            time.sleep(STEP_S)

    def watch(self, report: Callable[[Symptom | None], None], is_busy: Callable[[], bool]) -> None:
        threading.Thread(target=self._check_for_ever, args=(report, is_busy), name="health", daemon=True).start()

    def _check_for_ever(self, report: Callable[[Symptom | None], None], is_busy: Callable[[], bool]) -> None:
        failing_since_s: float | None = None
        while True:
            time.sleep(CHECK_S)
            if self._app.is_closed:
                return
            status = self._check(TIMEOUT_S, is_busy)
            if _passes(status) or status == TOO_MANY_REQUESTS:
                if failing_since_s is not None:
                    sys.stderr.write(f"idunno: its health path {self._path} passes again\n")
                failing_since_s = None
                report(None)
                continue
            if failing_since_s is None:
                sys.stderr.write(f"idunno: {path_failure(self._path, status)}\n")
                failing_since_s = time.monotonic() - (0 if status else TIMEOUT_S)
            report(Symptom(time.monotonic() - failing_since_s, status=status))

    def _check(self, timeout_s: float, is_busy: Callable[[], bool]) -> int:
        """The status of one request; 0: there was no response in time."""
        path, query = path_and_query(self._path)
        headers = [(b"host", b"localhost"), (b"user-agent", b"idunno-health")]
        request = WebRequest("GET", path, query, headers, "", self._scheme, ("127.0.0.1", 0), ("localhost", 80))
        response = self._app.begin(self._app.status_of(request, b""))
        while not wait([response], STEP_S).done:
            if not is_busy():
                timeout_s -= STEP_S
            if timeout_s <= 0:
                response.cancel()
                return 0
        return 0 if response.cancelled() else response.result()


def _passes(status: int) -> bool:
    return 200 <= status < 300
