from __future__ import annotations

import pytest

from idunno.gateway.inference.core.web_calls import WebCall
from tests.unit.gateway.protocols.web.front import Front


@pytest.fixture
def at(monkeypatch):
    def start(address, hosts=None, names=()):
        front = Front(address, names)
        front.assign(hosts or {})

        def hold(call):
            front.exchanges.append(call.request)
            front.heads.append(call.head)

        monkeypatch.setattr(WebCall, "start", hold)
        return front

    return start
