from __future__ import annotations

import asyncio
import logging

import pytest

from idunno.gateway.http2 import frames
from idunno.gateway.inference.core.web_calls import WebCall
from tests.unit.gateway.http2.browser import Browser


@pytest.fixture
def little_credit(monkeypatch):
    monkeypatch.setattr(frames, "CREDIT_MAX", 100)


@pytest.fixture
def browser(monkeypatch, caplog):
    """Every test must end without an error in the log, and with all memory free."""
    browser = Browser()
    monkeypatch.setattr(WebCall, "start", lambda call: browser.calls.append(call))
    yield browser
    asyncio.run(browser.leave())
    assert not browser.site.memory.used
    assert not browser.site.connections
    assert not [record for record in caplog.get_records("call") + caplog.records if record.levelno >= logging.ERROR]
