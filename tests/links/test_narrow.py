"""Each kind of bulk traffic over a narrow link that stays. It only costs time."""

from __future__ import annotations

import contextlib
import os
import sys
import time
from collections.abc import Iterator

import pytest

from idunno.sdfs.core.config import SdfsConfig
from tests.cluster.harness import until
from tests.containers.engine import write_files
from tests.links import traffic
from tests.links.network import FAST, Machine, Network, narrow

MBIT_PER_S = 5
PAYLOAD_SHARE = 1448 / 1500
MARGIN_S = 15.0
"""For starting commands, models and containers on a busy machine."""
TWO_BLOCKS = 17_000_000
ONE_BLOCK = 9_000_000


@contextlib.contextmanager
def slowed(network: Network, machine: Machine, size: float, mbit_per_s: float = MBIT_PER_S) -> Iterator[None]:
    """The machine's link is narrow, and the work may take little longer than so many bytes do."""
    machine.set_link(narrow(mbit_per_s))
    own_s, began_s = size * 8 / (mbit_per_s * 1e6 * PAYLOAD_SHARE), time.monotonic()
    yield
    took_s = time.monotonic() - began_s
    sys.stdout.write(f"{took_s:.0f} s, where the link needs {own_s:.0f} s\n")
    assert network.given_up() == []
    assert took_s < 1.25 * own_s + MARGIN_S


def with_remote_worker(network: Network) -> tuple[Machine, Machine]:
    """The leader, and a node with the label `remote` that stores no blocks."""
    a, b, c, _ = network.machines
    network.form_cluster(a, b)
    network.add_node(c, a, labels="remote", **traffic.KEEPS_NO_BLOCKS)
    return a, c


@pytest.mark.parametrize(("slow", "entry"), [("c", "b"), ("c", "c"), ("a", "b")], ids=["follower", "entry", "leader"])
def test_a_put(network, slow, entry):
    network.form_cluster(*network.machines[:3])
    path = network.random_file("file", TWO_BLOCKS)
    with slowed(network, network[slow], TWO_BLOCKS):
        (response,) = traffic.put(network[entry], path)
    assert (response["copies"], response["degraded"]) == (3, False)
    traffic.get(network[slow], path)
    network[entry].run("status", "--wait", 10)


def test_four_puts_at_once(network):
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    paths = [network.random_file(f"file{number}", ONE_BLOCK) for number in range(4)]
    with slowed(network, c, 4 * ONE_BLOCK):
        responses = traffic.put(b, *paths)
    assert [response["copies"] for response in responses] == [3] * 4
    for path in paths:
        traffic.get(c, path)


def test_many_small_files(network):
    """Their content is in the log."""
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    folder = write_files(network.folder / "many", {str(number): os.urandom(4_000) for number in range(3_000)})
    with slowed(network, c, 3_000 * 4_300):
        assert "degraded" not in b.run("put", folder, "many").stderr
    assert len(c.json("ls")) == 3_000


def test_a_get_from_other_nodes(network):
    a, c = with_remote_worker(network)
    path = network.random_file("file", 2 * TWO_BLOCKS)
    traffic.put(a, path)
    with slowed(network, c, 2 * TWO_BLOCKS):
        traffic.get(c, path)


def test_a_put_and_a_get_of_a_remote_client(network):
    a, b, c, client = network.machines
    network.form_cluster(a, b, c)
    network.log_in(client, a)
    path = network.random_file("file", TWO_BLOCKS)
    with slowed(network, client, TWO_BLOCKS):
        assert traffic.put(client, path)[0]["copies"] == 3
    with slowed(network, client, TWO_BLOCKS):
        traffic.get(client, path)


def test_repair(network):
    a, b, c, _ = network.machines
    network.form_cluster(a, b)
    path = network.random_file("file", TWO_BLOCKS)
    traffic.put(a, path)
    with slowed(network, c, TWO_BLOCKS * 100 / SdfsConfig().repair_link_percent):
        network.add_node(c, a)
        traffic.until_repaired(c, a)
    a.run("status", "--wait", 30)


def test_the_input_and_the_results_of_a_job(network):
    a, c = with_remote_worker(network)
    traffic.deploy(a, traffic.model_folder(network, 0), "--require", "remote")
    rows = traffic.job_input(network, ONE_BLOCK)
    with slowed(network, c, 2 * ONE_BLOCK):
        traffic.run_job(a, rows)


def test_a_job_of_a_remote_client(network):
    a, b, c, client = network.machines
    network.form_cluster(a, b, c)
    network.log_in(client, a)
    folder, rows = traffic.model_folder(network, ONE_BLOCK), traffic.job_input(network, ONE_BLOCK)
    with slowed(network, client, 3 * ONE_BLOCK):
        traffic.deploy(client, folder)
        traffic.run_job(client, rows)


def test_a_deploy_names_the_worker_that_fetches(network):
    a, c = with_remote_worker(network)
    folder = traffic.model_folder(network, TWO_BLOCKS)
    with slowed(network, c, TWO_BLOCKS):
        done = traffic.deploy(a, folder, "--require", "remote")
    assert "c: still fetching the model's files (17 MB)" in done.stderr
    traffic.check_file_of_model(a, "weights", folder / "weights")


def test_an_image(engine, network):
    a, c = with_remote_worker(network)
    weights = network.random_file("weights", TWO_BLOCKS)
    archive = traffic.image_archive(engine, weights)
    with slowed(network, c, archive.stat().st_size):
        done = traffic.deploy(a, f"image:{archive}", "--port", 8080, "--require", "remote")
    assert "c: fetching layer" in done.stderr
    assert traffic.digest_in_app(a, "/weights") == traffic.digest_of(weights)


def test_the_copy_and_the_move_of_a_volume(engine, network):
    a, c = with_remote_worker(network)
    digest = traffic.fill_volume(engine, network, c, TWO_BLOCKS)
    with slowed(network, c, TWO_BLOCKS):
        assert traffic.digest_of_copy(a) == digest
    c.set_link(FAST)
    a.run("volume", "move", "m", "b", "--yes")
    with slowed(network, c, TWO_BLOCKS):
        a.run("volume", "move", "m", "c", "--yes")
    assert traffic.digest_in_app(a, traffic.IN_VOLUME) == digest


def test_a_snapshot_to_a_joining_node(network):
    """At this rate, each piece takes longer than its sender waits before it sends it again."""
    a, b, c, _ = network.machines
    network.form_cluster(a, b, **traffic.FOR_SNAPSHOTS)
    traffic.fill_state(network, a, 10_000)
    with slowed(network, c, 11_000_000, mbit_per_s=2):
        network.add_node(c, a)
        assert until(lambda: traffic.installed_snapshot_bytes(c), "the snapshot", timeout_s=traffic.TIMEOUT_S) > 9e6
    assert len(c.json("ls")) == 10_000
