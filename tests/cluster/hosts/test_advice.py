"""From empty machines to a first remote request. Each step does only what a message has said."""

import json
import re

import pytest

from idunno.sandbox.child.confine import why_any_port
from tests.cluster.harness import TOP, until
from tests.cluster.hosts.site import advice, documented_port, form_cluster, machines

pytestmark = pytest.mark.cluster
ROW = "'[5.1, 3.5, 1.4, 0.2]'"


def faults(machine, *checks):
    def complete_findings():
        """On a busy machine, doctor asks to be run again."""
        findings = json.loads(machine.run("idunno doctor --json"))["findings"]
        levels = {(one["check"], one["level"]) for one in findings}
        return findings if ("nodes", "ok") in levels and ("gateway links", "warning") not in levels else None

    findings = until(complete_findings, "a check of all nodes and gateways", timeout_s=120)
    assert set(checks) <= {one["check"] for one in findings}, findings
    return [one for one in findings if one["check"] in checks and one["level"] != "ok"]


def await_no_faults(machine, *checks):
    """A gateway that has just started may miss doctor's deadline."""
    until(lambda: not faults(machine, *checks), f"no faults of {checks}", timeout_s=120)


@pytest.mark.lengthy
def test_the_messages_lead_to_a_cluster_behind_firewalls():
    with machines("ml-a", "ml-b", "ml-c") as (a, b, c):
        init = "idunno init --dir node --name a --listen 0.0.0.0:7400"
        made = a.attempt(f"{init} {advice(a.refusal(init), '--advertise', HOST='ml-a', PORT='7400')}")
        token, port = made.stdout.strip(), int(re.search(r"port (\d+)", made.stderr)[1])
        assert port == documented_port()
        a.open_port(port)
        a.start(advice(made.stderr, "idunno node run"))
        a.profile = advice(a.refusal("idunno members"), "export")
        assert a.profile == advice(made.stderr, "export")

        join = advice(made.stderr, "idunno join", TOKEN=token, DIR="node", HOST="ml-b")
        b.open_port(port, ["tcp"])
        b.open_port(port, [re.search(r"port for (TCP|UDP)", b.refusal(join))[1].lower()])
        joined = b.attempt(join)
        b.profile = advice(joined.stderr, "export")
        b.start(advice(joined.stdout, "idunno node run"))

        c.open_port(port)
        a.run(f"idunno token revoke {json.loads(a.run('idunno token ls --json'))[0]['id']}")
        join = f"idunno join ml-a:{port} --dir node --token"  # without --listen
        token = a.run(advice(c.refusal(f"{join} {token}"), "idunno token new"))
        c.run(f"{join} {token}")
        c.start(advice(c.refusal("idunno members --cluster node"), "idunno node run"))

        def states():
            return [one["state"] for one in json.loads(b.run("idunno members --json"))]

        until(lambda: states() == ["active"] * 3, "three members")
        await_no_faults(b, "nodes", "links", "gateway links")


@pytest.mark.lengthy
def test_doctor_leads_from_a_blocked_gateway_port_to_working_links():
    with machines("ml-a", "ml-b") as (a, b):
        form_cluster(a, b)
        b.restart_with("gateway_port = 7500")
        (blocked,) = faults(a, "links", "gateway links")
        assert (blocked["level"], blocked["node"]) == ("problem", "ml-b")
        b.restart_with(advice(blocked["next"], "gateway_port"))
        await_no_faults(a, "links", "gateway links")

        b.open_port(7500, ["tcp"])
        b.restart_with("gateway_port = 7500")
        await_no_faults(a, "links", "gateway links")


@pytest.mark.lengthy
def test_the_messages_lead_a_laptop_to_its_first_requests():
    with machines("ml-a", "ml-b", "laptop") as (a, colleague, laptop):
        form_cluster(a)
        no_login = laptop.refusal("idunno members --cluster ml-a:7400")
        no_token = laptop.refusal(advice(no_login, "idunno login"))
        token = a.run(advice(no_token, "idunno token new", ROLE="user"))
        login = advice(no_login, "idunno login", TOKEN=token)
        colleague.run(login)
        laptop.run(f"{login} {advice(laptop.refusal(login), '--name')}")  # the name is in use
        laptop.run("idunno deploy iris example:iris")
        expected = json.loads(laptop.run(f"idunno predict iris {ROW} --json"))["outputs"]

        if not why_any_port():  # an older kernel cannot give a sandbox its ports
            (laptop.home / "model.py").write_text("def predict(batch: list):\n    return batch\n")
            deploy = "idunno deploy echo model.py --network 5432"
            a.run(advice(laptop.refusal(deploy), "idunno network grant"))
            laptop.run(deploy)

        a.open_port(8443, ["tcp"])
        of_guide = re.search(r"(?m)^http = .*", (TOP / "docs/guides/access.md").read_text())[0]
        request = f"curl -sS --retry 10 --cacert ca.pem https://ml-a:8443/models/iris -d {ROW}"
        a.restart_with('http = "127.0.0.1:8443, ml-a:8443"')
        assert any("ml-a:8443" in line for line in json.loads(a.run("idunno status --json"))["warnings"])
        for setting in (f'http = "127.0.0.1:8443, {a.address}:8443"', of_guide, 'http = "ml-a:8443"'):
            a.restart_with(setting)
            no_key = json.loads(laptop.run("curl -sS --retry 10 --insecure https://ml-a:8443/models"))["error"]
            made = a.attempt(advice(no_key, "idunno token new", NAME="shop"))
            ca_file = re.search(r"\S+/ca\.pem", made.stderr)[0]
            laptop.run(f"cp {ca_file} .")
            header = advice(no_key, "Authorization", KEY=made.stdout.strip())
            assert json.loads(laptop.run(f"{request} -H '{header}'"))["outputs"] == expected


@pytest.mark.lengthy
@pytest.mark.parametrize("has_ipv6", [False, True])
def test_host_names_make_a_cluster_that_stores_files(has_ipv6):
    with machines("ml-a", "ml-b") as (a, b):
        if has_ipv6:
            for own, other in ((a, b), (b, a)):
                own.run(f"ip address add 2001:db8::{own.name[-1]}/64 dev eth0 nodad")
                with (other.home / "hosts").open("a") as hosts:
                    hosts.write(f"2001:db8::{own.name[-1]} {own.name}\n")
        form_cluster(a, b)
        if not has_ipv6:  # it advertises a name at which it cannot reach itself
            b.restart_with(f'listen = "{b.address}:7400"')
        content = bytes(range(256)) * 20_000
        (b.home / "data").write_bytes(content)
        b.run("idunno put data data")
        a.run("idunno get data data")
        assert (a.home / "data").read_bytes() == content
        await_no_faults(a, "nodes", "links", "gateway links")
        assert json.loads(a.run("idunno join --dir second --json"))["address"].startswith("ml-a:")


def test_the_first_command_leads_to_a_local_cluster():
    with machines("laptop") as (laptop,):
        try:
            started = laptop.attempt(advice(laptop.refusal("idunno deploy iris example:iris"), "idunno up"))
            laptop.run("idunno deploy iris example:iris")
            url = re.search(r"http\S+/NAME", started.stderr)[0].replace("NAME", "iris")
            assert json.loads(laptop.run(f"curl -sS {url} -d {ROW}"))["outputs"]
        finally:
            laptop.run("idunno down")
