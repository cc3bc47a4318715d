"""A cluster of two nodes with the matrix's targets, and the runs of cells against it."""

import json
import os
import signal
import socket
import ssl
import threading
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

from idunno.node.admin import up_and_down
from idunno.node.directory.config import NodeConfig
from tests.cluster.harness import Cluster, free_ports
from tests.cluster.web.given_domain import DOMAIN, set_domain
from tests.containers.engine import small_python_image, write_files
from tests.containers.transfers.cells import SPANNING, WEB_APPS, Cell
from tests.containers.transfers.clients import (
    FORM,
    JSON,
    STORED_SEED,
    Fault,
    Transfer,
    Way,
    ask,
    awaited,
    form_of,
    lines_of,
    small_socket,
)
from tests.containers.transfers.http1 import Http1
from tests.containers.transfers.http2 import Http2
from tests.containers.transfers.server import LINK_PORT

HOSTS = ("127.0.0.1", "127.0.0.2")
"""Of the nodes. At one address, only one of them would serve the domain."""
IMAGE = "localhost/transfers:latest"
CALLERS = ("caller1", "caller2")
"""On each node, the container that runs the clients of links."""
HOMES = {"app": "n1", "model": "n1", "box": "n1", "caller1": "n1", "caller2": "n2"}


class Door(NamedTuple):
    """Where a server takes requests, and the CA of its certificate."""

    host: str
    plain_port: int
    tls_port: int
    ca_file: Path


class Loopback:
    """The network of the clients. The benchmark has another."""

    def socket_for(self, cell):
        return socket.socket()

    def loss_for(self, cell):
        """The `losing_packets` of the cell's Way."""


def way_to(door, cell, scale, network, prefix="", headers=None):
    is_plain = cell.path == "plain"
    name = door.host if is_plain else f"{cell.deployment}.{DOMAIN}" if cell.deployment in WEB_APPS else DOMAIN
    port = door.plain_port if is_plain else door.tls_port

    def dial(sock, protocol):
        with small_socket(sock, scale):
            sock.connect((door.host, port))
            if is_plain:
                return sock.dup()
            context = ssl.create_default_context(cafile=door.ca_file)
            context.options &= ~ssl.OP_IGNORE_UNEXPECTED_EOF  # or a reset may look like the end
            context.set_alpn_protocols([protocol])
            return context.wrap_socket(sock, server_hostname=name, suppress_ragged_eofs=False)

    def connect():
        if cell.is_h2:
            return Http2(dial(network.socket_for(cell), "h2"), f"{name}:{port}", is_wide=cell.path == "h2-wide")
        version = "1.0" if cell.client == "http10" else "1.1"
        return Http1(dial(network.socket_for(cell), "http/1.1"), f"{name}:{port}", version)

    def connect_aside():
        return Http1(dial(socket.socket(), "http/1.1"), f"{name}:{port}")

    return Way(connect, connect_aside, prefix, headers or {}, network.loss_for(cell))


def sources(*modules):
    """These files of this package, as modules of their own project."""
    texts = {f"{name}.py": Path(__file__).with_name(f"{name}.py").read_text() for name in modules}
    return {name: text.replace(f"from {__package__}.", "from ") for name, text in texts.items()}


def make_targets(engine, folder):
    one_process = {"model.toml": "processes = 1\n"}  # it has the notes
    write_files(folder / "app", sources("app", "bodies") | one_process)
    write_files(folder / "model", sources("model", "bodies") | one_process)
    server = sources("server", "bodies", "cells", "clients", "http1")
    write_files(folder / "container", server)
    engine.build(IMAGE, f"FROM {small_python_image()}\nCOPY *.py /\nCMD exec python /server.py $PORT\n", server)


@contextmanager
def staged(engine, folder, scale, network):
    """A Stage that is ready. The folder gets its projects and the domain's certificate."""
    cluster, port = Cluster(2), free_ports(3)
    doors = [Door(host, port, port + 1, folder / "ca.pem") for host in HOSTS]

    def node_config(name, **settings):
        host = HOSTS[cluster.names().index(name)]
        own = {"listen": f"{host}:{cluster.port}", "http": f"{host}:{port}", "labels": [name]}
        return NodeConfig(name=name, **settings | own)

    with patch.object(up_and_down, "NodeConfig", node_config):  # an address cannot be changed later
        cluster.configure()
    with ThreadPoolExecutor(1) as pool:
        making = pool.submit(make_targets, engine, folder)
        with cluster:
            making.result()
            stage = Stage(cluster, folder, doors, scale, network)
            stage.prepare(redirect_port=port + 2)
            yield stage


class Stage:
    """It runs cells. After one that spans a stop, it is of no more use."""

    def __init__(self, cluster, folder, doors, scale, network):
        self.cluster, self._folder, self._doors, self._scale, self._network = cluster, folder, doors, scale, network
        self._headers, self._stored = {}, {}

    def prepare(self, redirect_port):
        key = self.cluster.json("token", "new", "--http", "transfers", "--model", "*")["token"]
        self._headers = {"authorization": f"Bearer {key}"}
        links = [f"--link={name}:{LINK_PORT}" for name in ("app", "box", "model")]
        for caller in CALLERS:
            self.cluster.look("config", caller, *links)
        set_domain(self.cluster, self._folder, self._doors[0].tls_port, redirect_port)
        with ThreadPoolExecutor(len(HOMES)) as pool:
            list(pool.map(self._deploy, HOMES))
        self._store()

    def faults(self, cells, at_once):
        """Of the cells that fail. Those that span a deploy or a stop come last."""
        ordinary = [cell for cell in cells if cell.client not in SPANNING]
        with ThreadPoolExecutor(at_once) as pool:
            found = dict(zip(ordinary, pool.map(self.fault, ordinary), strict=True))
        return {cell: fault for cell, fault in (found | self.spanning_faults(cells)).items() if fault}

    def fault(self, cell):
        """What went wrong, or "" if the cell passes."""
        if cell.path == "link":
            return self._fault_through_link(cell)
        return Transfer(cell, self._way(cell), self._scale).fault()

    def spanning_faults(self, cells):
        deploying, stopping = ([cell for cell in cells if cell.client == client] for client in SPANNING)
        found = self._during(deploying, partial(self._deploy_anew, {cell.deployment for cell in deploying}))
        return found | self._during(stopping, lambda: os.kill(self.cluster.pid("n1"), signal.SIGTERM))

    def _during(self, cells, act):
        """Acts once all downloads have begun. They trickle until it has returned."""
        if not cells:
            return {}
        begun, has_acted = {cell: threading.Event() for cell in cells}, threading.Event()

        def run(cell):
            def is_held():
                begun[cell].set()
                return not has_acted.is_set()

            try:
                return Transfer(cell, self._way(cell)._replace(is_held=is_held), self._scale).fault()
            finally:
                begun[cell].set()

        with ThreadPoolExecutor(len(cells)) as pool:
            faults = pool.map(run, cells)
            try:
                for event in begun.values():
                    event.wait()
                act()
            finally:
                has_acted.set()
            return dict(zip(cells, faults, strict=True))

    def _way(self, cell):
        if cell.deployment in WEB_APPS:
            prefix = f"/web/{cell.deployment}" if cell.path == "plain" else ""
        elif cell.deployment:
            prefix = "/models/model"
        else:
            prefix = "/v1/files" if cell.direction == "upload" else self._stored[cell.target]
        return way_to(self._doors[cell.entry], cell, self._scale, self._network, prefix, self._headers)

    def _way_aside(self, node="own"):
        return self._way(Cell("model", "upload", "fast", "plain", node))

    def _fault_through_link(self, cell):
        way, caller, seed = self._way_aside(cell.node), f"/web/{CALLERS[cell.entry]}", zlib.crc32(str(cell).encode())
        within_s = self._scale.slow_s + 2 * self._scale.patience_s
        try:
            ask(way, f"{caller}/run?seed={seed}", json.dumps([cell, self._scale]).encode())
            return awaited(lambda: json.loads(ask(way, f"{caller}/note?seed={seed}")), "the caller", within_s)
        except (Fault, OSError) as error:
            return f"no word from the caller: {error!r}"

    def _deploy(self, name, *options):
        own = {"app": (f"{self._folder}/app", "--web=app:app"), "model": (f"{self._folder}/model",)}
        source = own.get(name, (f"image:{IMAGE}",))
        self.cluster.command(
            "deploy", name, *source, "--workers=1", f"--require={HOMES[name]}", *options, timeout_s=300
        )

    def _deploy_anew(self, names):
        with ThreadPoolExecutor(len(names)) as pool:
            list(pool.map(lambda name: self._deploy(name, "--env=VERSION=2"), names))

    def _store(self):
        """Store a file, and the result of a job."""
        way, size = self._way_aside(), self._scale.download_bytes
        file = json.loads(ask(way, "/v1/files", form_of("stored", lines_of(STORED_SEED, size)), FORM))
        row = json.dumps({"seed": STORED_SEED, "size": size}).encode()
        job = json.loads(ask(way, way.prefix, row, JSON | {"prefer": "respond-async"}))
        self._stored = {"files": f"/v1/files/{file['id']}/content", "results": f"/jobs/{job['job']}"}
        awaited(lambda: json.loads(ask(way, self._stored["results"])).get("outputs"), "the job", self._scale.patience_s)
