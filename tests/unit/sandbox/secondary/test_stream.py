"""The holder's end of a stream, with a real receiver or with one that the test plays."""

import os
import random
import socket
import ssl
import subprocess
import time
from contextlib import ExitStack

import pytest

from idunno.sandbox.child.container import helper_command
from idunno.sandbox.secondary import leases, link, messages
from idunno.sandbox.secondary import stream as stream_module
from idunno.sandbox.secondary.link import BATCH, BATCH_BYTES, Link
from idunno.sandbox.secondary.records import FILE, RESIZE, WRITE
from idunno.sandbox.volumes.layout import FILES
from tests.unit.sandbox.secondary.ends import KEY, WAIT_S, Holder, Secondary, record, status, tcp_pair

LARGE = random.Random(0).randbytes(3 * BATCH_BYTES)


@pytest.fixture
def holder():
    with Holder() as holder:
        yield holder


@pytest.fixture
def secondary(holder, tmp_path):
    ours, theirs = tcp_pair()
    with Secondary(tmp_path, theirs) as secondary:
        holder.pair(ours)
        yield secondary


class Puppet:
    """A receiver that responds only as the test says."""

    def __init__(self, holder, connected):
        self.holder, self.link = holder, Link(connected, KEY, is_sender=False)

    def next_batch(self) -> bytes:
        received = self.link.received

        def is_whole():
            self.link.receive()
            return len(received) >= BATCH.size and len(received) >= BATCH.size + BATCH.unpack_from(received)[0]

        self.holder.run_until(is_whole)
        end = BATCH.size + BATCH.unpack_from(received)[0]
        batch = bytes(received[BATCH.size : end])
        del received[:end]
        return batch

    def respond(self, response=link.ACKNOWLEDGED):
        self.link.send(bytes([response]))
        self.holder.turn()


@pytest.fixture
def filling(holder):
    ours, theirs = socket.socketpair()
    with theirs:
        holder.stream.open(ours, KEY)
        puppet = Puppet(holder, theirs)
        puppet.next_batch()
        puppet.respond()
        yield puppet


@pytest.fixture
def puppet(holder, filling):
    holder.stream.end_fill()
    filling.next_batch()
    filling.respond()
    assert holder.filled
    return filling


def test_the_helper_process_is_filled_and_stops_after_the_last_lease(holder, tmp_path):
    (tmp_path / FILES).mkdir()
    node, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    ours, theirs = tcp_pair()
    command = helper_command("receiver", str(os.getpid()), str(tmp_path), "yes", package="secondary")
    with its, subprocess.Popen(command, stdin=its) as process, node:
        with theirs:
            messages.send(node, messages.PAIR, KEY.hex(), descriptor=theirs.fileno())
        holder.pair(ours)
        sent_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        with holder.stream.atomic():
            holder.write(b"large", LARGE * 15)  # more than the window
        holder.settle()
        messages.send(node, messages.STOP)
        while (message := messages.receive(node)[0])[0] in (messages.SILENT, messages.HEARD):
            pass
    assert message[0] == messages.STOPPED
    assert message[1] > sent_ns + leases.LEASE_NS
    assert process.returncode == 0
    assert (tmp_path / FILES / "large").read_bytes() == LARGE * 15
    holder.run_until(lambda: holder.broken)


def test_one_batch_serves_all_who_came_during_the_last_round_trip(holder, puppet):
    holder.stream.log(RESIZE, b"a", 1)
    first = holder.waiter()
    assert puppet.next_batch() == record(RESIZE, b"a", 1)
    later = []
    for size in (2, 3):
        holder.stream.log(RESIZE, b"a", size)
        later.append(holder.waiter())
        holder.turn()
    puppet.respond()
    assert (first, later) == ([True], [[], []])
    assert puppet.next_batch() == record(RESIZE, b"a", 2) + record(RESIZE, b"a", 3)
    puppet.respond()
    assert all(later)


def test_what_nobody_waits_for_goes_with_the_heartbeat(holder, puppet):
    holder.stream.log(RESIZE, b"a", 1)
    assert holder.stream.tick() == leases.HEARTBEAT_NS / 1e9
    holder.pass_time(leases.HEARTBEAT_NS / 1e9)
    assert puppet.next_batch() == record(RESIZE, b"a", 1)


def test_a_slow_secondary_breaks_the_stream_and_the_gate_stays_shut_until_alone(holder, puppet):
    holder.stream.log(RESIZE, b"a", 1)
    done = holder.waiter()
    puppet.next_batch()
    holder.pass_time(1.4)
    puppet.respond(link.BUSY)
    holder.pass_time(1.4)
    assert not holder.broken
    holder.pass_time(0.2)
    assert (len(holder.broken), done, holder.stream.is_open) == (1, [], False)
    holder.stream.close()
    assert done


def test_a_holder_that_was_held_up_reads_before_it_judges(holder, puppet):
    holder.stream.log(RESIZE, b"a", 1)
    done = holder.waiter()
    puppet.next_batch()
    puppet.link.send(bytes([link.ACKNOWLEDGED]))
    holder.pass_time(2)
    assert (done, holder.broken) == ([True], [])


@pytest.mark.parametrize("response", [link.ACKNOWLEDGED, link.FULL, link.FAILED, 200, None])
def test_an_unexpected_response_or_a_reset_breaks_it_at_once(holder, puppet, response):
    puppet.link.socket.close() if response is None else puppet.respond(response)
    holder.turn()
    assert len(holder.broken) == 1
    assert holder.waiter()  # reads go on within the lease
    holder.stream.log(RESIZE, b"a", 1)
    assert not holder.waiter()


def test_a_change_that_cannot_be_logged_shuts_the_gate(holder, puppet):
    holder.stream.log(FILE, b"a" * 70_000, data=status())
    holder.turn()
    assert (len(holder.broken), holder.waiter()) == (1, [])


def test_a_slow_secondary_holds_up_the_filler_and_not_the_app(holder, filling):
    while holder.stream.has_room:
        holder.stream.log(WRITE, b"a", 0, bytes(BATCH_BYTES))
    holder.write(b"app", LARGE)
    holder.stream.end_fill()
    holder.now_ns += 5 * 10**9
    holder.turn()
    assert (holder.waiter(), holder.broken, holder.filled) == ([True], [], [])
    holder.write(b"app", bytes(stream_module.WINDOW_BYTES))
    holder.turn()
    assert (holder.waiter(), len(holder.broken)) == ([True], 1)


def test_the_gate_does_not_wait_behind_the_backlog_of_the_fill(holder, filling):
    holder.stream.log(WRITE, b"a", 0, bytes(BATCH_BYTES))
    holder.stream.end_fill()
    filling.next_batch()
    holder.pass_time(3)
    filling.respond()
    assert (holder.waiter(), holder.filled) == ([True], [])
    for _ in range(2):
        filling.next_batch()
        filling.respond()
    assert (holder.filled, holder.broken) == ([True], [])


def test_the_fill_does_not_end_inside_a_rewrite(holder, tmp_path):
    ours, theirs = tcp_pair()
    with Secondary(tmp_path, theirs) as secondary:
        holder.stream.open(ours, KEY)
        holder.stream.begin_rewrite(1)
        holder.write(b"a", LARGE)
        holder.stream.end_fill()
        holder.run_until(lambda: not holder.stream._end.in_flight)
        assert not holder.filled
        holder.stream.log(RESIZE, b"a", 5)
        holder.stream.end_rewrite(1)
        holder.run_until(lambda: holder.filled)
        assert (secondary.files / "a").read_bytes() == LARGE[:5]


@pytest.mark.parametrize("content", [b"new", LARGE], ids=len)
@pytest.mark.parametrize("is_closed", [False, True])
def test_a_rewritten_file_comes_back_old_or_new(holder, secondary, content, is_closed):
    holder.write(b"a", b"old")
    before = holder.waiter()
    holder.stream.begin_rewrite(7)
    holder.write(b"a", content)
    during = holder.waiter()
    holder.run_until(lambda: before and not holder.stream._end.in_flight)
    assert not during
    if is_closed:
        holder.stream.end_rewrite(7)
        holder.run_until(lambda: during)
    assert secondary.stop()[0] == messages.STOPPED
    assert (secondary.files / "a").read_bytes() == (content if is_closed else b"old")


@pytest.mark.parametrize(
    ("is_awaited", "is_writing", "end_s"), [(True, False, 0.25), (True, True, 2), (False, False, 10)]
)
def test_a_rewrite_that_stays_open_is_ended_by_force(holder, secondary, is_awaited, is_writing, end_s):
    holder.stream.begin_rewrite(7)
    holder.write(b"log", b"line")
    done = holder.waiter() if is_awaited else [True]
    for _ in range(int(end_s / 0.125)):
        holder.run_until(lambda: not holder.stream._end.in_flight)
        assert not (secondary.files / "log").exists()
        if is_writing:
            holder.stream.extend_rewrite(7)
        holder.pass_time(0.125)
    holder.run_until(lambda: done and not holder.stream._end.in_flight)
    assert (secondary.files / "log").read_bytes() == b"line"


def test_a_full_secondary_says_so_to_both(holder, tmp_path):
    ours, theirs = tcp_pair()
    with Secondary(tmp_path, theirs, reserve_bytes=2**60) as secondary:
        holder.pair(ours)
        holder.write(b"a", b"data")
        done = holder.waiter()
        holder.run_until(lambda: holder.broken)
        assert (done, holder.broken) == ([], [stream_module._REFUSALS[link.FULL]])
        assert secondary.stop()[0] == messages.BROKEN


def test_another_key_gets_nothing(holder, tmp_path):
    ours, theirs = tcp_pair()
    with Secondary(tmp_path, theirs, key=bytes(32)) as secondary:
        holder.stream.open(ours, KEY)
        holder.write(b"a", LARGE)
        holder.run_until(lambda: holder.broken)
        assert not any(secondary.files.iterdir())


def test_a_peer_with_a_certificate_instead_of_the_key_gets_nothing(holder, tmp_path):
    pem = str(tmp_path / "peer.pem")
    command = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=a", "-keyout", pem, "-out", pem]
    subprocess.run(command, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)
    ours, theirs = socket.socketpair()
    theirs.setblocking(False)
    with context.wrap_socket(theirs, server_side=True, do_handshake_on_connect=False) as peer:
        holder.stream.open(ours, KEY)
        with pytest.raises(ssl.SSLWantReadError):
            peer.do_handshake()
        holder.run_until(lambda: holder.broken)


def _sending(stack: ExitStack, folder) -> tuple[Link, Secondary]:
    ours, theirs = socket.socketpair()
    secondary = stack.enter_context(Secondary(folder, theirs))
    sender = Link(stack.enter_context(ours), KEY, is_sender=True)
    sender.send(BATCH.pack(0, False))
    ours.settimeout(WAIT_S)
    while not sender.received:
        sender.receive()
    return sender, secondary


@pytest.mark.slow
def test_a_cut_at_any_byte_leaves_whole_transactions(tmp_path, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_NS", WAIT_S * 10**9)  # so only the cut is a silence
    batches = [
        (record(FILE, b"a", 0, status()), False),
        (b"", False),
        (record(WRITE, b"a", 0, b"1"), True),
        (record(RESIZE, b"a", 0), False),
        (record(WRITE, b"a", 0, b"2"), False),
        (b"", True),
    ]
    framed = [BATCH.pack(len(batch), is_applied) + batch for batch, is_applied in batches]
    whole, first_end = b"".join(framed), len(b"".join(framed[:3]))
    for cut in range(len(whole) + 1):
        with ExitStack() as stack:
            sender, secondary = _sending(stack, tmp_path / str(cut))
            sender.send(whole[:cut])
            sender.socket.shutdown(socket.SHUT_WR)
            assert secondary.hear() == [messages.SILENT]
            assert secondary.stop()[0] == messages.STOPPED
            contents = [path.read_bytes() for path in secondary.files.iterdir()]
            assert contents == ([b"2"] if cut == len(whole) else [b"1"] if cut >= first_end else [])


def test_the_receiver_says_that_it_is_busy_after_each_part_of_a_transaction(tmp_path):
    part = record(FILE, b"a", 0, status())
    with ExitStack() as stack:
        sender, _ = _sending(stack, tmp_path)
        sender.send((BATCH.pack(len(part), False) + part) * 2 + BATCH.pack(0, True))
        while len(sender.received) < 6:
            sender.receive()
        assert list(sender.received) == [*[link.ACKNOWLEDGED] * 3, link.BUSY, link.BUSY, link.ACKNOWLEDGED]


@pytest.mark.parametrize("data", [BATCH.pack(2**31, True), BATCH.pack(3, True) + b"abc"])
def test_a_malformed_batch_breaks_the_receiver(tmp_path, data):
    with ExitStack() as stack:
        sender, secondary = _sending(stack, tmp_path)
        sender.send(data)
        assert secondary.hear()[0] == secondary.stop()[0] == messages.BROKEN


def test_the_receiver_reports_a_silence_and_its_end(tmp_path, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_NS", 200_000_000)
    with ExitStack() as stack:
        sender, secondary = _sending(stack, tmp_path)
        assert secondary.hear() == [messages.SILENT]
        sender.send(BATCH.pack(0, False))
        assert secondary.hear() == [messages.HEARD]
