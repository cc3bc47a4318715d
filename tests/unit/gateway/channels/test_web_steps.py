"""When the gateway lets an app's responses lie unread."""

from types import SimpleNamespace

from idunno.gateway.channels.web_steps import GATHER_PAUSE_S, WebSteps
from idunno.gateway.inference.core.request import Body, RoundTrip
from idunno.ipc.inference import CallLoad, WebStep


def send(steps, count, now):
    message = WebStep(0, "json", [2], tensors=False, left_s=1.0, stream=1, step="open", keep_s=1.0)
    for _ in range(count):
        steps.send(SimpleNamespace(web_step=message, content=Body(b"{}", "json"), pin=None), RoundTrip(now))


def gather(steps, count, now):
    """Read so many responses, whose clients then send their next requests."""
    for number in list(steps.in_flight)[:count]:
        steps.pop(number, now)
    steps.on_gathered()
    send(steps, count, now)


def test_gathering_pauses_when_it_has_left_the_process_idle():
    steps = WebSteps(SimpleNamespace(try_send=lambda *packet: True), 0)
    steps.with_waits(CallLoad([0.01] * 50, 0.1, 0.0))
    send(steps, 8, now=1.0)
    gather(steps, 4, now=1.0)
    assert steps.gather_s() > 0
    gather(steps, 8, now=1.0)
    assert steps.gather_s() == 0
    gather(steps, 1, now=1.0 + GATHER_PAUSE_S)
    assert steps.gather_s() > 0


def test_the_responses_of_a_container_are_read_at_once():
    steps = WebSteps(SimpleNamespace(try_send=lambda *packet: True), 0)
    steps.has_container = True
    steps.with_waits(CallLoad([0.01] * 50, 0.1, 0.0))
    send(steps, 8, now=1.0)
    assert steps.gather_s() == 0
