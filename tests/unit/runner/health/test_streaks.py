"""A process reports that it has broken, and never blames itself for bad requests."""

from types import SimpleNamespace

import pytest

from idunno.base.errors import ModelFailed
from idunno.ipc.inference import BatchResponse, BodyRequest, Refusal
from idunno.models.hosted.web import WebRequest
from idunno.models.signature import Signature
from idunno.runner.health import batches
from idunno.runner.health.streaks import Streaks
from idunno.runner.health.web_requests import WebWatch

CLOSED = "psycopg.OperationalError: the connection is closed"


class Process:
    def __init__(self, has_network):
        self.reports = [None]
        self.streaks = Streaks(self.reports.append)
        self.streaks.has_network = self.streaks.may_write = has_network

    @property
    def is_sick(self):
        return self.reports[-1] is not None and self.reports[-1].is_proved and self.reports[-1].lasted_s >= 20


@pytest.mark.parametrize(
    ("body", "status", "error", "has_network", "is_sick"),
    [
        (b'{"x": -1}', 500, "", False, True),
        (b'{"x": N}', 500, CLOSED, True, True),
        (b'{"x": N}', 500, "OSError: [Errno 24] Too many open files", False, True),
        (b'{"x": N}', 500, "", True, False),
        (b'{"x": -1}', 500, "psycopg.errors.UniqueViolation: duplicate key", True, False),
        (b'{"x": N}', 500, "", False, False),
        (b'{"x": 0}', 500, "", True, False),
        (b'{"y": N}', 500, "", True, False),
        (b'{"x": "N"}', 500, "", True, False),
        (b'{"x": N}', 500, "ValueError: 'ConnectionError' is too large", True, False),
        (b'{"x": N}', 500, "ConnectionRefusedError: [Errno 111]", True, False),
        (b'{"x": -1}', 409, "", True, False),
    ],
)
def test_an_app_is_sick_only_if_good_requests_fail(body, status, error, has_network, is_sick):
    process, score = Process(has_network), WebRequest("POST", b"/score")
    watch = WebWatch(process.streaks, SimpleNamespace(error_since=lambda _: error), Signature("web", (), ()))
    watch.saw(score, b'{"x": -1}', 200, 0)
    for second in range(30):
        watch.saw(score, body.replace(b"N", b"%d" % second), status, second)
        watch.saw(WebRequest("POST", b"/ping"), b"", 200, second)
    assert process.is_sick == is_sick
    watch.saw(score, b"{}", 200, 30)
    assert not process.is_sick


@pytest.mark.parametrize("has_network", [True, False])
@pytest.mark.parametrize("is_broken", [True, False])
def test_a_model_without_effects_is_probed_with_an_answered_row(is_broken, has_network, monkeypatch):
    process, probes, message = Process(has_network), [], BodyRequest(0, "json", [1], False, 9.0)
    answered, failed = BatchResponse(0, [1], 0), BatchResponse(0, [0], 0, [Refusal(0, ModelFailed.code, "ValueError")])

    def run(message, data, now_s):
        probes.append(bytes(data))
        return failed if is_broken else answered, ()

    watch = batches.BatchWatch(process.streaks, run)
    watch.saw(message, memoryview(b"good"), answered, 0)
    for second in range(30):
        monkeypatch.setattr(batches, "time", SimpleNamespace(monotonic=second.__float__))
        watch.saw(message, memoryview(b"%d" % second), failed, second)
    assert process.is_sick == (is_broken and not has_network)
    assert set(probes) == (set() if has_network else {b"good"})
    assert len(probes) <= 6
