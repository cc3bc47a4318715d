"""A container's WebSockets and large uploads, through both nodes."""

from pathlib import Path
from typing import NamedTuple

import pytest

from tests.cluster.harness import until
from tests.containers.engine import write_files
from tests.support import tunnel_app
from tests.support.websockets import WebSocket, checksum, upload


class Ports(NamedTuple):
    holder: int
    other: int


def ports_of(cluster, model):
    """The HTTP ports of the node that runs the model, and of one that does not."""
    (holder,) = next(row["workers"] for row in cluster.json("models") if row["model"] == model)
    until(lambda: all(member["http"] for member in cluster.members()), "the gateways")
    ports = {member["name"]: int(member["http"].rpartition(":")[2]) for member in cluster.members()}
    return Ports(ports.pop(holder), ports.popitem()[1])


@pytest.mark.core
def test_tunnels_work_until_their_key_or_process_ends(cluster, python311, tmp_path):
    dockerfile = f"FROM {python311}\nCOPY server.py .\nCMD python server.py $PORT\n"
    write_files(tmp_path, {"Dockerfile": dockerfile, "server.py": Path(tunnel_app.__file__).read_text()})
    cluster.command("deploy", "live", str(tmp_path), "--container", timeout_s=300)
    ports, key = ports_of(cluster, "live"), cluster.json("token", "new", "--http", "live")
    assert upload(ports.holder, "/web/live/", 70, is_chunked=True) == (200, checksum(70))
    assert upload(ports.other, "/web/live/", 70, Expect="100-continue") == (200, checksum(70))

    def exit_process():
        with WebSocket(ports.holder, "/web/live/exit") as lost:
            assert lost.status == 502

    for headers, end in (
        ({"X-API-Key": key["token"]}, lambda: cluster.command("token", "revoke", key["id"])),
        ({}, lambda: cluster.command("config", "live", "--env", "A=1")),
        ({}, exit_process),
    ):
        with (
            WebSocket(ports.holder, "/web/live/", **headers) as near,
            WebSocket(ports.other, "/web/live/", **headers) as far,
        ):
            assert [near.file.read(2), far.file.read(2)] == [b"hi", b"hi"]
            end()
            assert [near.has_ended(), far.has_ended()] == [True, True]
    cluster.command("undeploy", "live", "--yes")
