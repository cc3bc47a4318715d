"""The balancers of the guide in front of a cluster, in a network namespace.

Only at loopback addresses does each node of one machine have the domain's port. So these replace
the guide's addresses.
"""

from __future__ import annotations

import http.client
import json
import os
import re
import socket
import ssl
import subprocess
from contextlib import closing, contextmanager, suppress

import pytest

from idunno.node.admin.up_and_down import create_nodes
from idunno.node.directory.config import NodeConfig
from idunno.wire import certificates
from idunno.wire.calls import Role
from tests.cluster.harness import TOP, Cluster, until
from tests.connectors.servers import program

NAME = "ml.example.test"
SHOP_HOST = "shop.example.test"
NGINX, HAPROXY, WITHOUT_RETRIES = 443, 444, 445
NETWORK = "127.0.1."
BALANCER = f"{NETWORK}9"


def example(language, page="integrations/load-balancer.md"):
    (found,) = re.findall(rf"```{language}\n(.*?)```", (TOP / "docs" / page).read_text(), re.DOTALL)
    return found.replace("10.0.0.", NETWORK).replace("example.com", "example.test")


def address_of(name):
    return NETWORK + name[1:]


def make_cluster():
    """Three nodes with an address each, which do not run yet."""
    cluster = Cluster(3)
    configs = [
        NodeConfig(name=name, listen=f"{address_of(name)}:{port}", cores=1, warm_runner=False, unready_s=3)
        for port, name in enumerate(cluster.names(), cluster.port)
    ]
    create_nodes(cluster.directory, configs)
    return cluster


@contextmanager
def own_network():
    """This thread moves, and the threads and processes that it starts follow."""
    ip = program("ip")
    with open("/proc/thread-self/ns/net") as before:
        try:
            os.unshare(os.CLONE_NEWNET)
        except PermissionError:
            pytest.skip("only root can make a network namespace")
        try:
            subprocess.run([ip, "link", "set", "lo", "up"], check=True)
            subprocess.run([ip, "address", "add", "10.0.0.1/24", "dev", "lo"], check=True)
            yield
        finally:
            os.setns(before, os.CLONE_NEWNET)


@contextmanager
def running(*command):
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.terminate()


class Client:
    """It keeps its connection alive, and never tries again."""

    def __init__(self, ca_file, host, port, key="", name=NAME):
        self.connection = http.client.HTTPSConnection(
            name, port, timeout=60, context=ssl.create_default_context(cafile=ca_file)
        )
        self.connection._create_connection = lambda _, *rest: socket.create_connection((host, port), *rest)
        self.headers = {"Authorization": f"Bearer {key}"} if key else {}

    def close(self):
        self.connection.close()

    def send(self, method, path, body=None, **headers):
        self.connection.request(method, path, body and json.dumps(body), self.headers | headers)
        response = self.connection.getresponse()
        return response.status, response.read().decode()

    def predict(self, text):
        status, answer = self.send("POST", "/models/writer", [text])
        assert status == 200, answer
        assert json.loads(answer)["outputs"] == [text.upper()]

    def stream(self, text):
        status, events = self.send("POST", "/models/writer", f"{text} " * 20, Accept="text/event-stream")
        assert (status, events.count(text), "error" in events) == (200, 20, False), events


class Site:
    def __init__(self, cluster, folder):
        self.cluster, self.folder, self.ca_file = cluster, folder, folder / "ca.pem"
        self.key = cluster.json("token", "new", "--http", "shop", "--model", "*")["token"]
        ca_pem, ca_key = ((cluster.directory / "n1" / name).read_bytes() for name in ("ca.pem", "ca.key"))
        self.ca_file.write_bytes(ca_pem)
        key, csr = certificates.make_key_and_csr("site")
        bare = certificates.sign(ca_pem, ca_key, csr, common_name="site", role=Role.NODE)
        hosts = [NAME, f"*.{NAME}", SHOP_HOST]
        (folder / "site.pem").write_bytes(certificates.sign_for_hosts(ca_pem, ca_key, bare, hosts) + key)

    def example(self, language):
        return example(language).replace("/etc/idunno", str(self.folder))

    def status(self, host, port, path="/readyz"):
        with suppress(ConnectionError, ssl.SSLEOFError), closing(Client(self.ca_file, host, port)) as client:
            return client.send("GET", path)[0]
        return None

    def worker_of(self, model):
        return next(row["workers"][0] for row in self.cluster.json("models") if row["model"] == model)

    def ask_shop(self, host, port, method, path, name=NAME, **headers):
        with closing(Client(self.ca_file, host, port, self.key, name)) as client:
            return client.send(method, f"/web/shop{path}" if name == NAME else path, **headers)

    def wait_for(self, name, status, path="/readyz"):
        until(lambda: self.status(address_of(name), 443, path) == status, f"{status} from {name}", timeout_s=90)

    def wait_until_used(self, name):
        """HAProxy takes a node back only after its next check."""
        expected = 200, json.dumps(address_of(name))
        until(lambda: self.ask_shop("127.0.0.1", HAPROXY, "GET", "/node") == expected, f"a request through {name}")

    def haproxy(self, port, change=str):
        path = self.folder / f"haproxy-{port}.cfg"
        text = self.example("haproxy").replace("bind :443", f"bind 127.0.0.1:{port}")
        path.write_text(change(text.replace("default-server", f"default-server source {BALANCER}")))
        return running(program("haproxy"), "-db", "-f", path)

    def nginx(self, change=str):
        folders = "".join(f"{one}_temp_path {one};" for one in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        head = "daemon off; user root; pid nginx.pid; events {}"
        settings = f"access_log off; proxy_bind {BALANCER}; {folders}"
        text = change(self.example("nginx").replace("listen 443", "listen 127.0.0.1:443"))
        (self.folder / "nginx.conf").write_text(f"{head} http {{ {settings}\n{text} }}")
        return running(program("nginx"), "-p", self.folder, "-e", "nginx.log", "-c", "nginx.conf")
