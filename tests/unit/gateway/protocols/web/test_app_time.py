"""How much of a request's time its trace gives to an app on another node."""

import pytest

from idunno.base.errors import DeadlineExceeded
from idunno.gateway.control.messages import Address
from idunno.gateway.inference.core.request import RoundTrip
from idunno.gateway.inference.core.web_calls import WebResponse
from tests.unit.gateway.protocols.web.front import Front

pytestmark = pytest.mark.virtual_time


class App(Front):
    def __init__(self):
        super().__init__(Address(), ())
        self.steps, self.now = [], 0.0
        self.backend.submit = self.steps.append
        self.service.clock = self.service.calls.clock = lambda: self.now
        self.send("GET /web/shop/")

    def step(self, seconds):
        """The next step, which returns after this time."""
        step, self.now = self.steps.pop(0), self.now + seconds
        step.trip = RoundTrip(self.now - seconds, self.now, worker="n2", process=7)
        return step

    def times(self):
        (past,) = self.service.history.last("n1")
        return past.stages.compute, past.stages.way, past.stages.answer


def event(status, app_s):
    return WebResponse(1, status=status, headers=[], body=b"", is_last=bool(status), app_s=app_s)


async def test_a_quick_response():
    app = App()
    app.step(1.0).done(event(200, 0.75))
    assert app.times() == (0.75, 0.25, 0.0)


@pytest.mark.parametrize(("app_s", "times"), [(0.75, (1.5, 0.5, 0.0)), (None, (1.0, 1.0, 0.0))], ids=["now", "0.7.0"])
async def test_a_slow_response(app_s, times):
    app = App()
    app.step(1.0).done(event(0, app_s))
    app.step(1.0).done(event(500, app_s))
    assert app.times() == times


async def test_a_timeout():
    app = App()
    app.step(1.0).done(event(0, 0.75))
    app.step(8.0).failed(DeadlineExceeded())
    assert app.times() == (8.75, 0.25, 0.0)
