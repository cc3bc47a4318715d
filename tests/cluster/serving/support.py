# HTTP requests to real nodes, and the processes that serve them.
from __future__ import annotations

import http.client
import json
from pathlib import Path

from tests.cluster.harness import Cluster


def children(cluster: Cluster, node: str, module: str) -> list[int]:
    """The processes of that module that the node has started."""
    found = []
    for path in Path("/proc").glob("[0-9]*"):
        try:
            parent = int((path / "stat").read_text().rpartition(")")[2].split()[1])
            command = (path / "cmdline").read_bytes()
        except OSError:  # it has just ended
            continue
        if parent == cluster.pid(node) and module.encode() in command:
            found.append(int(path.name))
    return found


def post(address, path, body, headers=None):
    connection = http.client.HTTPConnection(address, timeout=60)
    connection.request("POST", path, body if isinstance(body, bytes) else json.dumps(body), headers or {})
    answer = json.loads(connection.getresponse().read())
    connection.close()
    return answer


def tensors(answer):
    return {one["name"]: (one["datatype"], one["shape"], one["data"]) for one in answer["outputs"]}
