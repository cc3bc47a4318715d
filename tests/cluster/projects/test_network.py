"""A user's model with a granted port, on two real nodes of which one refuses it."""

from __future__ import annotations

import socket

import pytest

import idunno
from idunno.base.errors import ModelFailed, PermissionDenied
from idunno.sandbox.child.confine import why_any_port
from tests.cluster.harness import Cluster, until
from tests.cluster.users import log_in

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(bool(why_any_port()), reason=why_any_port())]

MODEL = """
import socket
database = socket.create_connection(("localhost", {port}))

def predict(batch: list[dict]):
    database.sendall(b"." * len(batch))
    return [socket.socket().connect_ex(("127.0.0.1", row["port"])) == 0 for row in batch]
"""


def test_a_model_reaches_its_granted_port_and_no_node_until_the_grant_ends(tmp_path) -> None:
    cluster, model = Cluster(2), tmp_path / "model.py"
    cluster.configure("n2", model_network="off")
    cluster.configure(scheduler_works="never")  # n1 must take the model even as the scheduler
    with (
        cluster,
        idunno.connect(cluster.directory) as admin,
        log_in(cluster, "ada") as ada,
        socket.create_server(("127.0.0.1", 0)) as server,
    ):
        server.settimeout(30)
        port = server.getsockname()[1]
        keyless = [int(member["http"].rpartition(":")[2]) for member in cluster.members()]
        model.write_text(MODEL.format(port=port))
        with pytest.raises(ModelFailed, match=f"--network {port}"):
            ada.deploy("m", model)
        with pytest.raises(PermissionDenied, match=f"idunno network grant ada {port}"):
            ada.deploy("m", model, network=[port])
        with pytest.raises(ModelFailed, match="without keys"):  # n1 finds the claim of n2
            admin.deploy("other", model, network=keyless[1:])

        assert [admin.grant_network("ada", [port])] == ada.network_grants()
        assert [worker.node for worker in ada.deploy("m", model, network=[port]).workers] == ["n1"]
        assert "more than once" in ada.signature("m").warnings[0]
        rows = [{"port": one} for one in (port, *keyless, cluster.port)]
        assert ada.predict("m", rows).outputs == [True, False, False, False]

        admin.revoke_network("ada")
        with server.accept()[0] as connection, connection.makefile("rb") as received:
            connection.settimeout(30)
            assert received.read() == b"." * len(rows)  # no synthetic row came, and the process has ended
        assert "network grant" in ada.model("m").reason
        admin.grant_network("ada", [port])
        until(lambda: ada.model("m").state == "deployed", "the model serves again")
