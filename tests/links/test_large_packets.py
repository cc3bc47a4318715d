"""Each kind of bulk traffic while one link loses large packets. The others go on without it."""

from __future__ import annotations

import contextlib
import http.server
import sys
import threading
import time
from collections.abc import Iterator

import pytest

from tests.cluster.harness import until
from tests.links import traffic
from tests.links.network import FAST, LOSES_LARGE_PACKETS, Machine, Network

SIZE = 9_000_000
FIRST_S = 30.0
"""For the first transfer, during which the cluster finds the fault."""
NEXT_S = 3.0
NAMED_S = 60.0
MARGIN_S = 15.0
"""For starting models and containers on a busy machine."""


@pytest.fixture
def network() -> Iterator[Network]:
    """Messages have these names only where they mean a node."""
    with Network("alder", "birch", "cedar", "client") as made:
        yield made


@contextlib.contextmanager
def within(seconds: float) -> Iterator[None]:
    began_s = time.monotonic()
    yield
    took_s = time.monotonic() - began_s
    sys.stdout.write(f"{took_s:.1f} s of {seconds:.0f}\n")
    assert took_s < seconds


@contextlib.contextmanager
def webhook(machine: Machine) -> Iterator[tuple[str, list[str]]]:
    """Its URL, and the messages so far."""
    messages: list[str] = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            messages.append(self.rfile.read(int(self.headers["Content-Length"])).decode())
            self.send_response(204)
            self.end_headers()

    with machine.entered():
        server = http.server.ThreadingHTTPServer((machine.address, 0), Handler)
    with server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://{machine.address}:{server.server_port}/", messages
        finally:
            server.shutdown()


def names(machine: Machine, broken: Machine) -> bool:
    """Whether `status` says that something is wrong with that node."""
    status = machine.json("status", check=False)
    return not status.get("healthy", True) and broken.name in status["why"]


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_puts_go_on_and_repair_follows(network, role):
    leader, entry, follower, client = network.machines
    broken, other = (leader, follower) if role == "leader" else (follower, leader)
    network.form_cluster(leader, entry, follower)
    first, second = (network.random_file(name, 5_000_000) for name in ("first", "second"))
    with webhook(client) as (url, messages):
        entry.run("notify", "add", url)
        broken.set_link(LOSES_LARGE_PACKETS)
        with within(NAMED_S):
            for path, seconds in ((first, FIRST_S), (second, NEXT_S)):
                with within(seconds):
                    (response,) = traffic.put(entry, path)
                assert (response["degraded"], set(response["replicas"])) == (True, {entry.name, other.name})
            until(lambda: names(entry, broken), "the node in the status", timeout_s=NAMED_S)
            until(lambda: any(broken.name in text for text in messages), "the notification", timeout_s=NAMED_S)
    broken.set_link(FAST)
    traffic.until_repaired(broken, entry)
    entry.run("status", "--wait", 60)
    traffic.get(broken, first)


@pytest.mark.parametrize("direction", ["incoming", "outgoing"])
def test_an_idle_cluster_finds_a_fault_in_one_direction(network, direction):
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    getattr(c, direction).link = LOSES_LARGE_PACKETS
    until(lambda: names(a, c), "the node in the status", timeout_s=NAMED_S)


def test_four_puts_at_once(network):
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    paths = [network.random_file(f"file{number}", SIZE) for number in range(4)]
    c.set_link(LOSES_LARGE_PACKETS)
    with within(FIRST_S):
        responses = traffic.put(b, *paths)
    assert [(response["degraded"], response["copies"]) for response in responses] == [(True, 2)] * 4
    for path in paths:
        traffic.get(a, path)


def test_a_put_through_the_broken_node_fails_and_stores_no_single_copy(network):
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    c.set_link(LOSES_LARGE_PACKETS)
    done = c.run("put", network.random_file("file", SIZE), "file", "--timeout", 40, check=False)
    assert done.returncode != 0
    assert c.name in done.stderr.rpartition("error:")[2]
    assert a.json("ls") == []


def test_a_get_and_repair_use_the_other_holder(network):
    a, b, c, fourth = network.machines
    network.form_cluster(a, b, c)
    path = network.random_file("file", 5 * SIZE)  # each block has its own first source
    traffic.put(a, path)
    network.join(fourth, a)
    c.set_link(LOSES_LARGE_PACKETS)
    fourth.start_node()
    fourth.until_node_listens()
    with within(FIRST_S):
        traffic.get(fourth, path)
    traffic.until_repaired(fourth, a)


def test_a_job(network):
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    traffic.deploy(a, traffic.model_folder(network, 0))
    rows = traffic.job_input(network, SIZE)
    c.set_link(LOSES_LARGE_PACKETS)
    with within(FIRST_S + MARGIN_S):
        traffic.run_job(b, rows)


def test_a_job_whose_input_is_stored_already(network):
    """No put finds the fault first, so the broken node gets tasks."""
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    traffic.deploy(a, traffic.model_folder(network, 0))
    rows = traffic.job_input(network, SIZE)
    traffic.put(a, rows)
    c.set_link(LOSES_LARGE_PACKETS)
    with within(FIRST_S + MARGIN_S):
        traffic.run_job(b, rows, is_stored=True)


def test_a_deploy(network):
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    folder = traffic.model_folder(network, SIZE)
    c.set_link(LOSES_LARGE_PACKETS)
    with within(FIRST_S + MARGIN_S):
        traffic.deploy(b, folder)
    traffic.check_file_of_model(b, "weights", folder / "weights")


def test_a_deploy_whose_worker_cannot_fetch(network):
    """No put finds the fault first, because that worker stores no blocks."""
    a, b, c, _ = network.machines
    network.form_cluster(a, b)
    network.add_node(c, a, **traffic.KEEPS_NO_BLOCKS)
    folder = traffic.model_folder(network, SIZE)
    c.set_link(LOSES_LARGE_PACKETS)
    with within(FIRST_S + MARGIN_S):
        traffic.deploy(b, folder)
    traffic.check_file_of_model(b, "weights", folder / "weights")


def test_an_image(engine, network):
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    weights = network.random_file("weights", SIZE)
    archive = traffic.image_archive(engine, weights)
    c.set_link(LOSES_LARGE_PACKETS)
    with within(FIRST_S + MARGIN_S):
        traffic.deploy(b, f"image:{archive}", "--port", 8080, "--workers", 3)
    assert traffic.digest_in_app(b, "/weights") == traffic.digest_of(weights)


def test_the_copy_of_a_volume(engine, network):
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    digest = traffic.fill_volume(engine, network, b, SIZE)
    c.set_link(LOSES_LARGE_PACKETS)
    with within(FIRST_S):
        assert traffic.digest_of_copy(b) == digest


def test_a_snapshot_follows_when_the_link_is_back(network):
    a, b, c, _ = network.machines
    network.form_cluster(a, b, **traffic.FOR_SNAPSHOTS)
    traffic.fill_state(network, a, 2_000)
    network.join(c, a)
    c.set_link(LOSES_LARGE_PACKETS)
    c.start_node()
    until(lambda: names(a, c), "the node in the status", timeout_s=NAMED_S)
    with within(FIRST_S):
        assert traffic.put(b, network.random_file("file", SIZE))[0]["copies"] == 2
    c.set_link(FAST)
    until(lambda: traffic.installed_snapshot_bytes(c), "the snapshot", timeout_s=2 * NAMED_S)
    traffic.until_repaired(c, a)


def test_a_remote_client_fails_with_the_cause_and_blames_no_node(network):
    a, b, c, client = network.machines
    network.form_cluster(a, b, c)
    network.log_in(client, a)
    client.outgoing.link = LOSES_LARGE_PACKETS
    done = client.run("put", network.random_file("file", SIZE), "file", "--timeout", 25, check=False)
    assert done.returncode != 0
    assert any(node.name in done.stderr or node.address in done.stderr for node in (a, b, c))
    assert a.json("status")["healthy"]
    assert network.given_up() == []
