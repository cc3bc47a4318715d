"""Host names and public ports on real nodes, none of which is edited or restarted."""

from __future__ import annotations

import http.client
from contextlib import closing

import pytest

from idunno.wire.local_user import local_actor
from tests.cluster.harness import TOP, Cluster, CommandFailed, free_ports, until

pytestmark = pytest.mark.cluster

APP = """
def app(environ, start):
    start("299 App", [("Content-Length", "0")])
    return []
"""
FROM_APP = 299


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(2)
    cluster.app = tmp_path_factory.mktemp("app")
    (cluster.app / "app.py").write_text(APP)
    cluster.ports = {name: free_ports(1) for name in ("n1", "n2", "public")}
    owner = local_actor(cluster.directory.stat().st_uid).name
    public = f"web:blog@127.0.0.1:{cluster.ports['public']} public={owner}"
    cluster.configure("n1", http=f"127.0.0.1:{cluster.ports['n1']}")
    cluster.configure("n2", http=f"127.0.0.1:{cluster.ports['n2']}, {public}", http_names="Second.example")
    with cluster:
        yield cluster


def connect(cluster, name):
    return closing(http.client.HTTPConnection("127.0.0.1", cluster.ports[name], timeout=60))


def status_at(connection, host):
    connection.request("GET", "/healthz", headers={"Host": host})
    with connection.getresponse() as response:
        response.read()
        return response.status


def deploy(cluster, name):
    return cluster.json("deploy", name, str(cluster.app), "--web", "app:app")


def problems(cluster, where=None):
    return {(one["kind"], one["level"], one["model"]) for one in cluster.json("status", where=where)["attention"]}


def test_a_host_follows_its_settings_on_open_connections(cluster):
    with connect(cluster, "n1") as first, connect(cluster, "n2") as second:

        def statuses(host="shop.example"):
            return [status_at(first, host), status_at(second, host)]

        cluster.look("config", "shop", "--host", "shop.example", "--public")
        assert statuses() == [503, 503]
        assert not problems(cluster, str(cluster.directory / "n2"))  # host and port await their first deploy

        urls = [f"http://shop.{domain}:{cluster.ports['n1']}/" for domain in ("example", "localhost")]
        assert deploy(cluster, "shop")["host_urls"] == urls
        assert urls[0] in cluster.look("models", "shop")
        assert statuses() == statuses("shop.localhost") == [FROM_APP, FROM_APP]
        cluster.look("config", "shop", "--unset", "public")
        assert statuses() == [401, 401]

        cluster.look("config", "shop", "--host", "second.example")
        assert statuses("second.example") == [401, 200]
        until(lambda: ("host-name", "now", "shop") in problems(cluster), "the report of n2")
        cluster.look("undeploy", "shop", "--yes")
        until(lambda: statuses() == [403, 403], "the end of the host")


def test_a_public_port_survives_a_transfer_and_a_dead_address_fails_the_check(cluster):
    deploy(cluster, "blog")
    cluster.json("token", "new", "--http", "bea")
    cluster.look("owner", "transfer", "blog", "--to", "bea")
    cluster.look("config", "digits", "--host", "digits.example", "--public")
    cluster.look("deploy", "digits", str(TOP / "examples/digits/digits.onnx"))
    with connect(cluster, "public") as connection:
        assert status_at(connection, "digits.example") == FROM_APP
    cluster.look("undeploy", "blog", "--yes")
    dead = {("public-address", "now", model) for model in ("blog", "digits")}
    until(lambda: problems(cluster) == dead, "both problems")
    with pytest.raises(CommandFailed):
        cluster.look("status", "--check")
