"""The domain's ports on two real nodes of one machine."""

from __future__ import annotations

import http.client
import os
import signal
import socket
import ssl
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from idunno.wire.listening import probes
from tests.cluster.harness import Cluster, free_ports, is_listening, until
from tests.cluster.web.given_domain import DOMAIN, resolving_to_loopback, set_domain

pytestmark = pytest.mark.cluster

SHOP, PROBE = f"shop.{DOMAIN}", "/.well-known/acme-challenge/idunno"
APP = """
def app(environ, start):
    start("200 OK", [("Seen", f"{environ['wsgi.url_scheme']} {environ['REMOTE_ADDR']}")])
    return []
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(2, real_children=True) as cluster, resolving_to_loopback():
        app, cluster.files = tmp_path_factory.mktemp("app"), tmp_path_factory.mktemp("files")
        cluster.https = free_ports(2)
        cluster.http = cluster.https + 1
        (app / "app.py").write_text(APP)
        cluster.json("deploy", "shop", str(app), "--web", "app:app")
        yield cluster


@pytest.fixture(autouse=True)
def public_shop(cluster):
    set_domain(cluster, cluster.files, cluster.https, cluster.http)
    cluster.look("config", "shop", "--public")


def connect(cluster, host, ca=None):
    context = ssl.create_default_context(cafile=ca or cluster.files / "ca.pem")
    return closing(http.client.HTTPSConnection(host, cluster.https, timeout=60, context=context))


def get(connection, path="/", headers=None):
    connection.request("GET", path, headers={"X-Forwarded-For": "10.1.1.1"} | (headers or {}))
    with connection.getresponse() as response:
        response.text = response.read().decode()
        return response


def nodes_by_state(cluster):
    return {one["state"]: one["node"] for one in cluster.json("domain", "show")["nodes"]}


def test_open_connections_outlast_a_renewal_and_follow_the_proxies(cluster, monkeypatch):
    own_ca = cluster.directory / "n1/ca.pem"
    with connect(cluster, SHOP) as old:
        assert get(old).headers["Seen"] == "https 127.0.0.1"
        set_domain(cluster, cluster.files, cluster.https, cluster.http)
        with connect(cluster, SHOP) as new:
            assert get(new).status == get(old).status == 200

        ask = probes._response  # as through a balancer at port 443
        monkeypatch.setattr(probes, "_response", lambda address, host, *_: ask(address, host, cluster.https, tls=True))
        cluster.look("domain", "set", DOMAIN, "--proxy", "127.0.0.0/8")
        with connect(cluster, SHOP, own_ca) as balancer, connect(cluster, "127.0.0.1", own_ca) as health:
            assert get(balancer).headers["Seen"] == get(old).headers["Seen"] == "https 10.1.1.1"
            assert get(health, "/readyz").status == 200


def test_the_http_port_only_answers_challenges_and_redirects_known_hosts(cluster):
    with closing(http.client.HTTPConnection(SHOP, cluster.http, timeout=60)) as plain, connect(cluster, DOMAIN) as tls:
        moved = get(plain, "//a.test/?b")
        assert (moved.status, moved.headers["Location"]) == (308, f"https://{SHOP}:{cluster.https}//a.test/?b")
        for host in ("a.test", f"other.{DOMAIN}", "127.0.0.1", f"{SHOP}@a.test"):
            assert get(plain, "/models", {"Host": host}).status == 404
        assert get(plain, PROBE, {"Host": "a.test"}).text == get(tls, PROBE).text
        assert [get(plain, path).status for path in (PROBE, f"{PROBE}x")] == [200, 404]


def test_only_the_dashboards_own_page_and_cookie_have_its_session(cluster):
    link, from_app = "/?" + urlsplit(cluster.json("dashboard")["url"]).query, {"Sec-Fetch-Site": "same-site"}
    with connect(cluster, DOMAIN) as browser:
        assert get(browser, link, from_app).status == 403
        given = get(browser, link).headers
        cookie, proof = given["Set-Cookie"].partition(";")[0], given["Location"].removeprefix("/#proof=")
        session = {"Cookie": cookie, "X-Idunno-Proof": proof}
        changes = {}, from_app, {"Cookie": cookie.removeprefix("__Host-")}, {"Cookie": f"\xa0{cookie}"}
        assert [get(browser, "/api/snapshot", session | one).status for one in changes] == [200, 403, 401, 401]


def test_unset_closes_the_ports(cluster):
    cluster.look("domain", "unset", "--yes")
    until(lambda: not is_listening(cluster.https) and not is_listening(cluster.http), "closed ports")


def test_the_ports_outlast_a_gateway_a_node_and_another_program(cluster):
    def has_problem():
        return "domain-port" in [one["kind"] for one in cluster.json("status")["attention"]]

    nodes = nodes_by_state(cluster)
    first, second = cluster.pid(nodes["listening"]), cluster.pid(nodes["standby"])
    children = Path(f"/proc/{first}/task/{first}/children").read_text().split()
    gateway = next(one for one in children if "gateway.process" in Path(f"/proc/{one}/cmdline").read_text())
    os.kill(int(gateway), signal.SIGKILL)
    with connect(cluster, DOMAIN) as waiting:
        assert get(waiting, "/healthz").status == 200
    assert not has_problem()

    os.kill(second, signal.SIGSTOP)
    cluster.kill(nodes["listening"])
    until(lambda: not is_listening(cluster.http), "a free port")
    with socket.create_server(("127.0.0.1", cluster.http)):
        os.kill(second, signal.SIGCONT)
        until(lambda: is_listening(cluster.https), "the takeover")
        cluster.start_node(nodes["listening"])
        until(has_problem, "the report of the taken port")
        set_domain(cluster, cluster.files, cluster.https, cluster.http)  # a renewal needs no HTTP port
        assert f"https://{SHOP}:{cluster.https}" in cluster.look("models", "shop")
    until(lambda: is_listening(cluster.http), "the next attempt")
    with connect(cluster, SHOP) as connection:
        assert get(connection).status == 200
