import pytest

from idunno.runner.interface import timeouts
from idunno.runner.web import server
from idunno.runtimes.web import host


@pytest.fixture(autouse=True)
def _quick_server(monkeypatch):
    monkeypatch.setattr(server, "TICK_S", 0.01)
    monkeypatch.setattr(timeouts, "call_s", lambda _: 60.0)
    # These two would change the process that runs the tests.
    monkeypatch.setattr(host, "report_caught_errors", lambda _: None)
    monkeypatch.setattr(host, "LoopWatch", lambda _: None)
