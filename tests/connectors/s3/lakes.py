"""A real cluster that reaches its locations through a proxy, and a test's own view of them."""

from __future__ import annotations

import io
import os
import signal
import uuid
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

import pandas as pd
from obstore.store import LocalStore

import idunno
from tests.cluster import harness
from tests.connectors import seaweed
from tests.connectors.s3.proxy import FOLDER_HOOK, Proxy

DOUBLE = """
import pandas as pd

def predict(batch: pd.DataFrame):
    return pd.DataFrame({"y": batch["x"] * 2})
"""


class ProxiedCluster(harness.Cluster):
    """Only its nodes have credentials."""

    def __init__(self, nodes, server, folder):
        super().__init__(nodes, real_children=True)  # `freeze` looks for them
        self.server, self.folder = server, folder
        self.proxy = Proxy(server.port, [*self.names(), "client"])
        self._frozen = []
        (folder / "hook").mkdir()
        (folder / "hook" / "sitecustomize.py").write_text(FOLDER_HOOK)

    def spawn(self, node):
        variables = seaweed.environment(self.proxy.endpoints[node.name])
        with patch.dict(os.environ, variables, PYTHONPATH=str(self.folder / "hook")):
            return super().spawn(node)

    def connect(self, name=""):
        return idunno.connect(self.directory / name, timeout_s=120)

    def freeze(self, pid):
        """With its descendants, such as a node's transfer helper and runners."""
        with suppress(ProcessLookupError, FileNotFoundError):  # it has just ended
            os.kill(pid, signal.SIGSTOP)
            self._frozen.append(pid)
            for thread in Path(f"/proc/{pid}/task").iterdir():
                for child in (thread / "children").read_text().split():
                    self.freeze(int(child))

    def heal(self):
        self.proxy.calm()
        while self._frozen:  # helpers first, before their nodes can cancel anything
            with suppress(ProcessLookupError):
                os.kill(self._frozen.pop(), signal.SIGCONT)
        if self.living() != self.names():
            self.up()

        def is_whole():
            with self.connect() as client:
                return all(member.state == "active" for member in client.members()) and not client.status().recovering

        harness.until(is_whole, "a whole cluster", timeout_s=60)


@contextmanager
def running(nodes, server, folder):
    """With the model "double"."""
    cluster = ProxiedCluster(nodes, server, folder.resolve())
    variables = {name: value for name, value in os.environ.items() if not seaweed.is_foreign(name)}
    variables |= seaweed.environment(cluster.proxy.endpoints["client"])
    del variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"]
    with closing(cluster.proxy), patch.dict(os.environ, variables, clear=True), cluster:
        (folder / "double.py").write_text(DOUBLE)
        (folder / "double.toml").write_text("batch = true\n")
        with cluster.connect() as client:
            client.deploy("double", folder / "double.py")
        yield cluster


class Lake:
    """A new location, all of it writable. `kind` is "s3" or "folder"."""

    def __init__(self, cluster, kind):
        name = uuid.uuid4().hex[:12]
        self.kind = kind
        if kind == "s3":
            self.url = f"s3://{seaweed.BUCKET}/{name}/"
            self.store = cluster.server.store(prefix=name)
        else:
            self.url = f"file://{cluster.folder / name}/"
            self.store = LocalStore(cluster.folder / name, mkdir=True)
        self.store.put("notes.txt", b"mine")  # waits until a new server takes writes
        with cluster.connect() as client:
            client.add_location(self.url, write=self.url)

    def put(self, name, values):
        self.store.put(f"in/{name}.parquet", pd.DataFrame({"x": values}).to_parquet())

    def start(self, client, model="double", output="out/", **options):
        return client.infer(model, f"{self.url}in/", output=self.url + output, **options)

    def run(self, client, *args, **options):
        job = self.start(client, *args, **options)
        info = job.wait()
        assert info.state == "success", (info.reason, job.report())
        return job.report()

    def versions(self):
        return {file["path"]: (file["e_tag"], file["last_modified"]) for file in self.store.list().collect()}

    def contents(self, folder):
        names = sorted(name for name in self.versions() if name.startswith(folder))
        return {name.removeprefix(folder): bytes(self.store.get(name).bytes()) for name in names}

    def table(self):
        parts = [content for name, content in self.contents("out/").items() if name.endswith(".parquet")]
        return pd.concat(pd.read_parquet(io.BytesIO(part)) for part in parts)
