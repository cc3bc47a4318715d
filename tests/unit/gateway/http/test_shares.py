"""Bodies of several apps in one budget, and their deadlines: without a network."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from idunno.gateway.http import config, intake
from idunno.gateway.http.memory import Memory
from idunno.gateway.http.request import PUBLIC_HOST
from idunno.gateway.http.site import Site
from tests.support.seeds import examples
from tests.unit.gateway.transport import Client

MIB = 1024 * 1024
SMALL_MACHINE, DOMAIN = 96 * MIB, 256 * MIB


class World:
    """The path names the app. One that begins with "public" takes no key."""

    def __init__(self, bytes_max):
        self.site = Site(self._route, Memory(bytes_max))
        self.site.connections_max = 1000

    def _route(self, request):
        request.use_share(request.target.decode())
        if request.target.startswith(b"/public"):
            request.headers[PUBLIC_HOST] = b""
        return lambda request: request.respond(b"%d" % len(request.body))

    def wait(self, seconds):
        self.site.set_time(self.site.now + seconds, "")
        for connection in list(self.site.connections):
            connection.check_timeouts()


class Sender(Client):
    def __init__(self, world, app, size, *, is_chunked=False):
        super().__init__(world.site)
        self.left, self.is_chunked = size, is_chunked
        framing = "transfer-encoding: chunked" if is_chunked else f"content-length: {size}"
        self.send(f"POST /{app} HTTP/1.1\r\nhost: x\r\n{framing}\r\n\r\n".encode())

    def go(self, size=None, piece_bytes=MIB):
        """Send so much, or all, as far as it is read. Returns the status, if there is one."""
        end = max(0, self.left - size) if size else 0
        while self.left > end and self.transport.is_reading and not self.status:
            piece = bytes(min(piece_bytes, self.left - end))
            self.left -= len(piece)
            last = b"" if self.left else b"0\r\n\r\n"
            self.send(b"%x\r\n%b\r\n%b" % (len(piece), piece, last) if self.is_chunked else piece)
        return self.status

    @property
    def status(self):
        return int(self.transport.written[9:12] or 0)


@pytest.mark.parametrize("budget", [SMALL_MACHINE, DOMAIN])
def test_slow_uploads_leave_room_for_other_apps_and_for_small_bodies(budget):
    world = World(budget)
    slow = [Sender(world, "shop", 50_000_000) for _ in range(12)]
    assert not slow[-1].transport.is_reading
    assert Sender(world, "shop", 100_000).go() == 200
    assert Sender(world, "public", 2 * MIB).go() == 200
    largest = Sender(world, "model", config.BODY_BYTES_MAX)
    assert Sender(world, "third", 22).go() == 200
    assert largest.go() == 200
    for one in slow:
        one.leave()
    assert not world.site.memory.used


def test_a_queue_that_moves_has_no_deadline_and_one_that_stands_has():
    world = World(SMALL_MACHINE)
    first, second, third = (Sender(world, "shop", 50_000_000) for _ in range(3))

    def trickle(sender, seconds):
        for _ in range(int(seconds / 50)):
            sender.go(250_000)
            world.wait(50)

    trickle(first, config.QUEUE_S - 50)
    assert first.go() == 200
    trickle(second, config.QUEUE_S - 50)
    assert not third.status
    trickle(second, 150)
    assert (third.status, second.go()) == (429, 200)


@pytest.mark.parametrize(("bytes_per_s", "status"), [(5_000, 200), (100, 408)])
def test_a_slow_body_may_pause_but_not_trickle(bytes_per_s, status):
    world = World(DOMAIN)
    sender = Sender(world, "shop", 1_000_000)
    for _ in range(3):
        world.wait(59)
        for _ in range(20):
            sender.go(bytes_per_s)
            world.wait(1)
    assert sender.go() == status


def test_a_wait_for_earlier_responses_does_not_count_against_a_client():
    world = World(DOMAIN)
    sender = Sender(world, "shop", 1_000)
    sender.connection.pause_writing()
    for buffered in range(100_000, 99_990, -1):
        sender.transport.buffered = buffered
        world.wait(50)
    sender.connection.resume_writing()
    world.wait(50)
    assert sender.go() == 200


def test_under_pressure_the_slowest_keyless_upload_goes_first():
    world = World(30 * MIB)
    slowest, slow = (Sender(world, "public", 10 * MIB) for _ in range(2))
    for one in (slowest, slow):
        one.go(9 * MIB)
    for _ in range(10):
        slowest.go(5_000)
        slow.go(20_000)
        world.wait(1)
    assert (slowest.status, slow.status) == (0, 0)
    assert Sender(world, "public", 5 * MIB).go() == 200
    assert (slowest.status, slow.go()) == (429, 200)


def test_strangers_who_only_announce_a_body_hold_nothing_and_few_may_wait(monkeypatch):
    monkeypatch.setattr(intake, "KEYLESS_WAITING_MAX", 2)
    world = World(12 * MIB)
    senders = [Sender(world, "public", 10 * MIB) for _ in range(4)]
    assert not world.site.memory.used
    assert [one.go(9 * MIB) for one in senders] == [0, 0, 0, 429]
    assert [one.go() for one in senders[:3]] == [200] * 3


def test_a_body_that_arrives_while_it_waits_keeps_its_connection_usable():
    world = World(1000)
    Sender(world, "shop", 600)
    client = Client(world.site)
    client.send(b"POST /shop HTTP/1.1\r\nhost: x\r\ncontent-length: 600\r\n\r\n" + bytes(600))
    assert (client.answers()[0][0], client.transport.is_reading, world.site.memory.used) == (200, True, 600)


UPLOADS = st.lists(st.tuples(st.sampled_from(["a", "b", "public"]), st.integers(1, 640), st.booleans()), max_size=10)


@given(UPLOADS, st.randoms(use_true_random=False))
@settings(max_examples=examples(60), deadline=None)
def test_uploads_never_deadlock_and_free_all_their_bytes(uploads, rng):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(config, "SMALL_BYTES", 10)
        world = World(960)
        senders = [Sender(world, app, size, is_chunked=is_chunked) for app, size, is_chunked in uploads]
        while open_ones := [one for one in senders if not one.status and not one.transport.closed]:
            sender = rng.choice([one for one in open_ones if one.transport.is_reading])
            sender.go(100, piece_bytes=25) if rng.random() < 0.95 else rng.choice(open_ones).leave()
            assert world.site.memory.used <= 2 * 960 + 25 * len(senders)
    reserved = [
        one for one, (app, _, is_chunked) in zip(senders, uploads, strict=True) if len(app) == 1 and not is_chunked
    ]
    assert all(one.status == 200 or one.transport.closed for one in reserved)
    assert not world.site.memory.used


def test_a_waiting_body_that_outgrows_the_small_account_is_read_again():
    world = World(6 * MIB)
    for _ in range(3):
        Sender(world, "shop", MIB)
    Sender(world, "shop", MIB, is_chunked=True).go(500_000)
    sender = Sender(world, "shop", 0, is_chunked=True)
    sender.send(b"%x\r\n%b\r\n" % (600_000, bytes(600_000)) * 2)
    assert sender.transport.is_reading


def test_strangers_who_overdraw_a_small_machine_leave_room_for_another_app():
    world = World(SMALL_MACHINE)
    first, second = (Sender(world, "public", config.BODY_BYTES_MAX) for _ in range(2))
    for sender, mib in ((first, 2), (second, 60), (first, 60)):
        sender.go(mib * MIB)
    assert world.site.memory.is_full
    assert Sender(world, "shop", 50_000_000).go() == 200
