"""The checks of a health path, on a clock that only waits advance."""

from concurrent.futures import Future
from types import SimpleNamespace

import pytest

from idunno.runner.health import path


class App:
    """`status_at` gives its status for a time; None: it does not respond yet. It closes at 90 s."""

    def __init__(self, monkeypatch, status_at):
        self.now, self.status_at = 0.0, status_at
        monkeypatch.setattr(path, "time", SimpleNamespace(monotonic=lambda: self.now, sleep=self.sleep))
        monkeypatch.setattr(path.timeouts, "load_clock_s", lambda: self.now)
        monkeypatch.setattr(path, "wait", self.wait)
        self.health = path.HealthPath(self, "/health", ("a.test", "b.test"))

    @property
    def is_closed(self):
        return self.now >= 90

    def status_of(self, request, body):
        self.request = request
        return Future()

    def begin(self, work):
        return work

    def sleep(self, seconds):
        self.now += seconds

    def wait(self, futures, seconds):
        if status := self.status_at(self.now):
            futures[0].set_result(status)
        else:
            self.sleep(seconds)
        return SimpleNamespace(done=status)


def test_an_app_may_take_a_moment_to_become_ready(monkeypatch):
    app = App(monkeypatch, lambda now: 200 if now >= 15 else 503)
    app.health.await_ready(20)
    assert app.now == 15


@pytest.mark.parametrize(
    ("status", "said", "seconds"),
    [(500, "responds 500", 19), (404, "responds 404", 3), (302, "responds 302", 3), (None, "does not", 20)],
)
def test_a_failed_load_names_path_and_status(monkeypatch, status, said, seconds):
    app = App(monkeypatch, lambda now: status)
    with pytest.raises(path.Unhealthy, match=f"/health {said}"):
        app.health.await_ready(20)
    assert app.now == seconds


@pytest.mark.parametrize(
    ("status", "is_busy", "is_sick"), [(None, True, False), (429, True, False), (None, False, True), (500, True, True)]
)
def test_a_busy_process_is_not_sick(monkeypatch, status, is_busy, is_sick):
    app, reports = App(monkeypatch, lambda now: 200 if now >= 50 else status), []
    app.health._check_for_ever(reports.append, lambda: is_busy)
    assert any(one and one.lasted_s >= 20 for one in reports) == is_sick
    assert reports[-1] is None


def test_an_app_may_insist_on_its_host_on_tls_and_on_a_slash(monkeypatch):
    def status_at(now):
        if (b"host", b"b.test") not in app.request.headers:
            return 400
        return 200 if (app.request.scheme, app.request.path) == ("https", b"/health/") else 301

    app, reports = App(monkeypatch, status_at), []
    app.health.await_ready(20)
    app.health._check_for_ever(reports.append, lambda: False)
    assert set(reports) == {None}
