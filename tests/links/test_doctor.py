# What `doctor` and `join` say about bad links.
from __future__ import annotations

from typing import Any

import pytest

from tests.cluster.harness import until
from tests.links.network import FAST, INTERFACE, LOSES_LARGE_PACKETS, PORT, Machine, Network, narrow
from tests.links.router import Link

PROBING = "net.ipv4.tcp_mtu_probing"
FAR = Link(delay_s=0.3)
ABOUT_THE_NETWORK = ("address", "cluster", "nodes", "links", "packets", "round trips", "gateway links")


def findings(machine: Machine, *levels: str) -> list[dict[str, Any]]:
    found = machine.json("doctor")["findings"]
    return [one for one in found if one["check"] in ABOUT_THE_NETWORK and one["level"] in levels]


def until_gateways_respond(machine: Machine) -> None:
    """A node's gateway starts after the node is healthy."""
    until(lambda: "gateway links" not in [one["check"] for one in findings(machine, "warning")], "all gateways")


def assert_names_mtu(machine: Machine, node: str, mtu: int) -> None:
    (problem,) = findings(machine, "problem")
    assert (problem["check"], problem["node"]) == ("packets", node)
    assert f"MTU is {mtu}" in problem["text"]
    assert f"`ip link set {INTERFACE} mtu {mtu}`" in problem["next"]


@pytest.mark.parametrize("bad", ["a", "c"], ids=["leader", "follower"])
def test_doctor_names_the_mtu_wherever_it_runs_and_accepts_both_remedies(network: Network, bad: str) -> None:
    a, b, c, client = network.machines
    network.form_cluster(a, b, c)
    network.log_in(client, network[bad], "admin")
    until_gateways_respond(client)
    assert findings(client, "warning", "problem") == []

    network[bad].set_link(LOSES_LARGE_PACKETS)
    for machine in (b, network[bad], client):
        assert_names_mtu(machine, bad, 1420)

    for machine in (a, b, c):
        machine.sysctl(PROBING, 1)
    assert findings(b, "problem") == []

    for machine in (a, b, c):
        machine.sysctl(PROBING, 0)
    network[bad].ip(f"link set {INTERFACE} mtu 1420")
    assert findings(b, "warning", "problem") == []


def test_doctor_finds_a_loss_in_one_direction(network: Network) -> None:
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    for direction in (c.incoming, c.outgoing):
        direction.link = Link(largest_bytes=1000)  # too small for a handshake
        assert_names_mtu(a, "c", 1000)
        direction.link = FAST


def test_a_user_behind_such_a_link_can_log_in_and_is_told_the_mtu(network: Network) -> None:
    a, _, _, client = network.machines
    network.form_cluster(a)
    client.set_link(Link(largest_bytes=1280))
    login = client.run("login", a.listen, "--token", a.json("token", "new", "--role", "user")["token"])
    assert f"`ip link set {INTERFACE} mtu 1280`" in login.stderr
    assert_names_mtu(client, "", 1280)

    client.ip(f"link set {INTERFACE} mtu 1280")
    assert findings(client, "problem") == []
    client.run("put", network.random_file("file", 1_000_000), "file")


@pytest.mark.parametrize("remedy", ["mtu", "probing"])
def test_after_a_remedy_the_cluster_is_healthy_and_stores_all_copies(network: Network, remedy: str) -> None:
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    c.set_link(LOSES_LARGE_PACKETS)
    until(lambda: "node-link" in [one["kind"] for one in a.json("status")["attention"]], "the fault", timeout_s=90)
    shown = b.run("doctor").stdout
    assert "MTU is 1420" in shown
    assert "next: idunno doctor" not in shown

    if remedy == "mtu":
        c.ip(f"link set {INTERFACE} mtu 1420")
    else:
        for machine in (a, b, c):
            machine.sysctl(PROBING, 1)
    c.kill_node()
    c.start_node()
    c.until_node_listens()
    a.run("status", "--wait", 90)
    a.run("put", network.random_file("file", 5_000_000), "file")
    assert a.blocks() == b.blocks() == c.blocks() != set()
    until_gateways_respond(b)
    others = [one["check"] for one in b.json("doctor")["findings"] if one["level"] != "ok"]
    assert [check for check in others if check in ABOUT_THE_NETWORK] == ["packets"] * (remedy == "probing")


def test_a_slow_lossy_or_long_link_is_no_fault_of_the_mtu(network: Network) -> None:
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    c.set_link(Link(loss=0.02))
    assert [one["level"] for one in findings(b, "ok") if one["check"] == "packets"] == ["ok"]

    c.set_link(FAR)
    (warning,) = findings(b, "warning", "problem")
    assert (warning["check"], warning["level"], warning["node"]) == ("round trips", "warning", "c")

    c.set_link(narrow(2))
    puts = [a.start("put", network.random_file(name, 20_000_000), name) for name in "xyz"]
    for machine in (a, b, c):
        assert findings(machine, "problem") == []
    assert [put.poll() for put in puts] == [None] * 3


def test_join_ends_with_the_mtu_and_leaves_nothing_behind(network: Network) -> None:
    a, b, c, far = network.machines
    network.form_cluster(a)
    for direction, mtu in ((b.incoming, 1420), (b.outgoing, 1000)):
        direction.link = Link(largest_bytes=mtu)
        refused = network.join(b, a, check=False)
        assert refused.returncode == 1
        assert f"`ip link set {INTERFACE} mtu {mtu}`" in refused.stderr
        assert not b.directory.exists()
    assert [member["name"] for member in a.json("members")] == ["a"]

    b.ip(f"link set {INTERFACE} mtu 1000")
    network.add_node(b, a)

    c.set_link(LOSES_LARGE_PACKETS)
    for machine in (a, c):
        machine.sysctl(PROBING, 1)
    network.join(c, a)

    far.set_link(FAR)
    assert "a round trip" in network.join(far, a).stderr


def test_a_node_whose_address_is_gone_says_so_first(network: Network) -> None:
    a, b, c, _ = network.machines
    network.form_cluster(a, b, c)
    c.ip(f"address del {c.address}/24 dev {INTERFACE}")
    c.ip(f"address add 10.77.0.99/24 dev {INTERFACE}")
    cause = f"this machine does not have {c.address}, the address of node c; it has 10.77.0.99 ({INTERFACE})"

    assert [one["text"] for one in c.json("doctor")["findings"]] == [cause]
    status = until(lambda: (found := c.json("status"))["attention"] and found, "an unhealthy status")
    assert (status["why"], [entry["kind"] for entry in status["attention"]]) == (cause, ["node-address"])

    c.kill_node()
    assert c.run("node", "run", "--dir", c.directory, check=False).stderr.startswith(f"error: {cause}")


def test_an_advertised_address_that_is_gone_is_the_first_problem(network: Network) -> None:
    a, b, _, _ = network.machines
    network.form_cluster(a, b)
    b.kill_node()
    b.start_node(advertise=b.listen, listen=f"0.0.0.0:{PORT}")
    b.until_node_listens()
    b.run("status", "--wait", 60)
    b.ip(f"address del {b.address}/24 dev {INTERFACE}")
    assert [one["check"] for one in findings(b, "problem")] == ["address", "nodes"]
