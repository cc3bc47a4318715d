# Local clusters and saved logins, as a client finds them on disk.
from __future__ import annotations

import json
import os
from collections.abc import Sequence
from pathlib import Path


def node(path: Path, *, runs: bool = True) -> Path:
    path.mkdir(parents=True)
    (path / "node.toml").write_text("")
    if runs:
        (path / "node.sock").touch()
    return path


def local_cluster(at_home: Path, nodes: int = 3) -> None:
    for i in range(nodes):
        node(at_home / "local" / f"n{i + 1}")
    about = {"cluster": "c", "nodes": ["n1"], "addresses": [f"127.0.0.1:{7400 + i}" for i in range(nodes)]}
    (at_home / "local" / "cluster.json").write_text(json.dumps(about))


def log_in(at_home: Path, address: str, cluster: str = "c", members: Sequence[str] = (), seconds_ago: int = 0) -> Path:
    """What `idunno login` leaves of itself."""
    login = at_home / "logins" / address.replace(":", "_")
    login.mkdir(parents=True)
    rows = [{"node": "0" * 16, "name": f"n{i}", "address": one, "fingerprint": ""} for i, one in enumerate(members, 1)]
    about = {"cluster": cluster, "name": "alice", "role": "user", "address": address, "members": rows}
    (login / "cluster.json").write_text(json.dumps(about))
    os.utime(login / "cluster.json", (1_790_000_000 - seconds_ago,) * 2)
    return login
