"""The simulated links themselves: the other worlds here prove nothing if these are too kind."""

import asyncio
import random

import pytest

from tests.simulation.fakes.links import GIVE_UP_S
from tests.simulation.fakes.loop import Scheduler, new_loop
from tests.simulation.fakes.network import Host, Network
from tests.simulation.trace import Trace

pytestmark = pytest.mark.smoke
RATE = 100_000


class End(asyncio.Protocol):
    def __init__(self, scheduler):
        self.scheduler, self.data, self.times, self.lost_at = scheduler, b"", [], None

    def data_received(self, data):
        self.data += data
        self.times.append(self.scheduler.now)

    def connection_lost(self, error):
        self.lost_at = self.scheduler.now


class Net:
    def __init__(self):
        self.scheduler = Scheduler()
        network = Network(self.scheduler, random.Random(1), Trace(self.scheduler))
        self.links = network.links
        self.loops = {name: new_loop(self.scheduler, name, Host(network, name, None)) for name in "abc"}

    def connect(self, source, target):
        """The sender's transport, and the protocols of both ends."""
        here, there = End(self.scheduler), End(self.scheduler)
        listener = self.loops[target].host.listen(self.loops[target], lambda: there, 0)
        connecting = self.loops[source].create_connection(lambda: here, target, listener.port)
        return self.loops[source].run_alone(connecting, self.scheduler.now + 1)[0], here, there


def test_connections_share_each_direction_of_a_narrow_link():
    net, content = Net(), random.Random(1).randbytes(5 * RATE)
    net.links.make_narrow("a", RATE)
    first, second, back, small = (net.connect(*way) for way in ("ba", "ca", "ab", "ba"))
    for transport, _, _ in (first, second, back):
        transport.write(content)
    net.scheduler.run(3)
    small[0].write(b"ping")
    net.scheduler.run(20)
    for (_, _, receiver), seconds in ((first, 10), (second, 10), (back, 5)):
        assert receiver.data == content
        assert receiver.times[0] < 0.5
        assert receiver.times[-1] == pytest.approx(seconds, abs=0.3)
    assert 3 < small[2].times[0] < 3.3


@pytest.mark.parametrize("lifted", [False, True])
def test_a_large_packet_holds_up_only_its_own_connection(lifted):
    net = Net()
    net.links.packet_bytes_max["a", "b"] = 1_420
    (wedged, sender, receiver), other, back = (net.connect(*way) for way in ("ab", "ab", "ba"))
    for data in (b"before", bytes(1_500), b"after"):
        wedged.write(data)
    other[0].write(b"ping")
    back[0].write(bytes(1_500))
    net.scheduler.run(10)
    assert (receiver.data, other[2].data, back[2].data) == (b"before", b"ping", bytes(1_500))
    if lifted:
        net.links.packet_bytes_max.clear()
    net.scheduler.run(60)
    if lifted:
        assert (receiver.data, sender.lost_at) == (b"before" + bytes(1_500) + b"after", None)
    else:
        assert receiver.data == b"before"
        assert GIVE_UP_S <= sender.lost_at < receiver.lost_at
