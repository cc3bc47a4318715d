"""A container's WebSockets and large uploads, through both nodes."""

from pathlib import Path

import pytest

from tests.containers.engine import small_python_image, write_files
from tests.support.tunnels import server
from tests.support.tunnels.client import WebSocket, checksum, upload
from tests.support.tunnels.ports import ports_of


@pytest.mark.core
def test_tunnels_work_until_their_key_or_process_ends(cluster, tmp_path):
    dockerfile = f"FROM {small_python_image()}\nCOPY server.py .\nCMD python server.py $PORT\n"
    write_files(tmp_path, {"Dockerfile": dockerfile, "server.py": Path(server.__file__).read_text()})
    cluster.command("deploy", "live", str(tmp_path), "--container", timeout_s=300)
    ports, key = ports_of(cluster, "live"), cluster.json("token", "new", "--http", "live", "--model", "live")
    assert upload(ports.holder, "/web/live/", 70, is_chunked=True) == (200, checksum(70))
    assert upload(ports.other, "/web/live/", 70, Expect="100-continue") == (200, checksum(70))

    def exit_process():
        with WebSocket(ports.holder, "/web/live/exit") as lost:
            assert lost.status == 502, lost.text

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
