# Who gets at what, through every protocol of real nodes with many addresses.
from __future__ import annotations

import asyncio
import http.client
import json
import os
import signal
import socket
import ssl
import struct
from contextlib import closing

import pytest

from idunno.features.doctor.core.findings import Facts, of_machines
from idunno.gateway.control.messages import Address
from idunno.gateway.inference.core.breaker import FAILURES
from idunno.node.directory.config import HTTP_ADDRESSES_MAX
from idunno.node.gateway import probes
from idunno.plugins.protocols.hydro.routes import id_of
from idunno.plugins.protocols.registry import has_grpc
from tests.cluster.harness import Cluster, CommandFailed, free_ports, listens, until
from tests.cluster.serving.support import children

pytestmark = pytest.mark.cluster

KINDS = ["own", "boat", "clipper", "hydro", "mlbuffet", "torchserve", *(["grpc"] if has_grpc() else [])]
MARKER = "Zq7MARKER"
ECHO = """
import os, sys

def predict(batch: list[str]):
    print(batch)
    print(batch, file=sys.stderr, flush=True)
    if any("raise" in text for text in batch):
        raise RuntimeError(f"cannot take {batch}")
    if any("die" in text for text in batch):
        os._exit(3)
    return [f"alice saw {text}" for text in batch]
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """n1 is the only voter, and n2 has as many addresses as it may."""
    cluster = Cluster(2, real_children=True)
    first = free_ports(HTTP_ADDRESSES_MAX)
    ports = iter(range(first, first + HTTP_ADDRESSES_MAX))
    cluster.ports, listed = {}, []
    for host, suffix in (("127.0.0.1", ""), ("0.0.0.0", "+tls")):
        for kind in KINDS:
            port = cluster.ports[kind + suffix] = next(ports)
            listed.append(f"{kind}@{host}:{port}".removeprefix("own@"))
    listed += [f"127.0.0.1:{port}" for port in ports]
    cluster.configure(http="off", log_level="debug", snapshot_entries=5)
    cluster.configure("n2", http=listed)
    with cluster:
        cluster.model = tmp_path_factory.mktemp("models") / "echo.py"
        cluster.model.write_text(ECHO)
        cluster.look("deploy", "echo", str(cluster.model), "--workers", "1")
        cluster.look("app", "set", "chain", "echo")
        cluster.bob = new_key(cluster, "bob")[1]
        yield cluster


def new_key(cluster, user, role="user"):
    made = cluster.json("token", "new", "--http", user, "--role", role)
    until(lambda: call(cluster, "own+tls", "GET /readyz", key=made["token"])[0] == 200, "the key")
    return made["id"], made["token"]


def call(cluster, kind, line, body=None, key="", **headers):
    """The status and the text of the response."""
    if kind.endswith("+tls"):
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPSConnection("127.0.0.1", cluster.ports[kind], timeout=30, context=tls)
    else:
        connection = http.client.HTTPConnection("127.0.0.1", cluster.ports[kind], timeout=30)
    headers |= {"Authorization": f"Bearer {key}"} if key else {}
    with closing(connection):
        content = body if body is None or isinstance(body, bytes) else json.dumps(body)
        connection.request(*line.split(), content, {name.replace("_", "-"): text for name, text in headers.items()})
        response = connection.getresponse()
        return response.status, response.read().decode()


def grpc(cluster, method, **fields):
    """The status of a call."""
    from h2.connection import H2Connection

    from idunno.plugins.protocols.grpc.messages import MESSAGES

    client, message = H2Connection(), MESSAGES["Infer"](**fields).SerializeToString()
    client.initiate_connection()
    path = f"/inference.GRPCInferenceService/{method}"
    client.send_headers(1, [(":method", "POST"), (":scheme", "http"), (":authority", "localhost"), (":path", path)])
    client.send_data(1, struct.pack(">?I", False, len(message)) + message, end_stream=True)
    with socket.create_connection(("127.0.0.1", cluster.ports["grpc"]), timeout=30) as connection:
        connection.sendall(client.data_to_send())
        while data := connection.recv(65_536):
            for event in client.receive_data(data):
                if status := dict(getattr(event, "headers", ())).get(b"grpc-status"):
                    return int(status)
    raise AssertionError("the call has no status")


def grpc_infer(cluster, text):
    tensor = {"name": "batch", "datatype": "BYTES", "shape": [1], "contents": {"bytes_contents": [text.encode()]}}
    return grpc(cluster, "ModelInfer", model_name="echo", inputs=[tensor])


def predictions(text):
    """A request with this text for each route that predicts."""
    tensor = {"name": "batch", "datatype": "BYTES", "shape": [1], "data": [text]}
    return [
        ("own", "POST /models/echo", [text]),
        ("own", "POST /models/chain", [text]),
        ("own", "POST /v2/models/echo/infer", {"inputs": [tensor]}),
        ("boat", "POST /predict", {"input": text}),
        ("clipper", "POST /chain/predict", {"input": text}),
        ("hydro", "POST /api/v1/serve/echo", [text]),
        ("mlbuffet", "POST /api/v1/models/echo.onnx/prediction", {"values": [text]}),
        ("torchserve", "POST /predictions/echo", [text]),
    ]


def test_all_addresses_answer_and_doctor_says_so(cluster) -> None:
    (found,) = (one for one in json.loads(cluster.look("doctor", "--json"))["findings"] if one["check"] == "http")
    assert (found["level"], str(HTTP_ADDRESSES_MAX) in found["text"]) == ("ok", True)


def test_a_gateway_that_hangs_is_noticed(cluster, monkeypatch) -> None:
    monkeypatch.setattr(probes, "TIMEOUT_S", 0.2)
    (gateway,) = children(cluster, "n2", "idunno.gateway.process")
    os.kill(gateway, signal.SIGSTOP)
    try:
        why = asyncio.run(probes.why_silent("127.0.0.1", cluster.ports["own"], Address()))
    finally:
        os.kill(gateway, signal.SIGCONT)
    (found,) = (one for one in of_machines([Facts(node="n2", http={"a:1": "", "b:2": why})]) if one.check == "http")
    assert (found.level, "b:2" in found.text, "a:1" in found.text) == ("problem", True, False)


def test_no_user_gets_the_requests_of_another_by_an_alias(cluster) -> None:
    def bob(kind, line, body):
        return call(cluster, kind, line, body, cluster.bob)[0]

    for name in ("echo.onnx", "default", "service.echo", "endpoint.echo"):
        assert bob("own", f"POST /api/deploy/{name}?file=echo.py", ECHO.encode()) == 403, name
    # These are no aliases, so he may have them: the digits of an id, and the usual path of a link.
    digits = {"name": str(id_of("echo")), "input_type": "s", "default_output": "bob", "latency_slo_micros": 1}
    assert bob("clipper", "POST /admin/add_app", digits) == 200
    assert bob("own", "POST /api/deploy/serve?file=echo.py", ECHO.encode()) == 200
    by_id = call(cluster, "hydro", "POST /api/v1/modelService/serve", {"id": id_of("echo"), "data": ["x"]})
    assert by_id == (200, '["alice saw x"]')
    assert call(cluster, "hydro", "POST /api/v1/pipelines", {"name": "p", "chain": ["echo/serve"]})[0] == 400
    assert call(cluster, "hydro", "POST /api/v1/pipelines", {"name": "p", "chain": ["echo"]})[0] == 200

    stopped = {"model_name": "later", "model_version": "2", "input_type": "s", "labels": [], "container_name": ""}
    cluster.look("app", "set", "linked", "serve", "--label", "clipper-link=later")
    assert bob("clipper", "POST /admin/add_model", stopped | {"batch_size": 1}) == 200
    assert (
        call(cluster, "clipper", "POST /linked/predict", {"input": "x", "version": "2"}, Idempotency_Key="k")[0] == 400
    )


def test_a_clash_that_exists_is_refused_until_one_name_is_removed(cluster) -> None:
    aliases, carol = ("echo.onnx", "default", "endpoint.echo", "service.echo"), new_key(cluster, "carol", "admin")[1]
    for name in aliases[:3]:
        made = {"name": name, "input_type": "s", "default_output": "carol", "latency_slo_micros": 1}
        assert call(cluster, "clipper", "POST /admin/add_app", made, carol)[0] == 200
    service = {"serviceName": "echo", "modelRuntimeId": id_of("echo@1")}
    assert call(cluster, "hydro", "POST /api/v1/modelService", service, carol)[0] == 200
    assert "carol" in call(cluster, "boat", "POST /predict", {"input": "x"})[1]

    def statuses():
        found = {kind: call(cluster, kind, line, body)[0] for kind, line, body in predictions("x")}
        return found | {"link": call(cluster, "hydro", "POST /api/v1/pipelines", {"name": "p", "chain": ["echo"]})[0]}

    cluster.look("users", "revoke", "carol")  # her aliases are no admin's any more
    until(lambda: call(cluster, "own+tls", "GET /readyz", key=carol)[0] == 401, "the revocation")
    refused = {kind: status for kind, status in statuses().items() if status != 200}
    assert refused == {"boat": 409, "mlbuffet": 409, "hydro": 400, "link": 400}  # Hydro-serving has no 409
    for name in aliases:
        cluster.look("app", "rm", name)
    assert set(statuses().values()) == {200}


def test_no_log_holds_the_content_of_a_request_or_response(cluster, tmp_path) -> None:
    for text, is_good in ((MARKER, True), (f"raise {MARKER}", False)):
        for kind, line, body in predictions(text):
            status, answer = call(cluster, kind, f"{line}?q={MARKER}", body)
            assert (status == 200, MARKER in answer) == (is_good, True), (line, status, answer)
        if "grpc" in KINDS:
            assert (grpc_infer(cluster, text) == 0) == is_good
    for kind, line, _ in predictions(""):
        call(cluster, kind, line, f'{{"{MARKER}": {MARKER}'.encode(), Content_Type="application/json")
        assert call(cluster, f"{kind}+tls", f"GET /{MARKER}?key={MARKER}")[0] == 401
    assert call(cluster, "own", "POST /models/echo", [f"raise {MARKER}"], Idempotency_Key=MARKER)[0] >= 400

    # A model that has never answered opens its circuit breaker.
    cluster.look("deploy", "failing", str(cluster.model), "--workers", "1")
    until(lambda: call(cluster, "own", "POST /models/failing", [f"die {MARKER}"])[0] != 404, "the route")
    for _ in range(FAILURES):
        call(cluster, "own", "POST /models/failing", [f"raise {MARKER}"])

    with pytest.raises(CommandFailed, match=MARKER):
        cluster.look("predict", "echo", json.dumps([f"raise {MARKER}"]))
    rows = tmp_path / "rows.jsonl"
    rows.write_text(f'"{MARKER}"\n"raise {MARKER}"\n')
    assert cluster.look("infer", "echo", str(rows), "--output", "-", "--max-errors", "1").count(MARKER) == 2

    logs = "".join(path.read_text() for path in cluster.directory.glob("n*/log[s-]*/**/*") if path.is_file())
    assert [line for line in logs.splitlines() if MARKER in line] == []
    assert all(text in logs for text in ("query_id", "keeps failing", "process ended")), "all of these were logged"


def test_a_restarted_node_accepts_nothing_until_it_has_caught_up(cluster) -> None:
    (key_id, revoked), address = new_key(cluster, "shop"), f"127.0.0.1:{cluster.port + 1}"
    cluster.look("login", address, "--token", cluster.json("token", "new", "--role", "user")["token"], "--name", "ann")
    for _ in range(12):  # so that key and user are in n2's snapshot
        cluster.json("token", "new", "--role", "reader")
    cluster.kill("n2")
    cluster.json("token", "revoke", key_id)
    cluster.look("users", "revoke", "ann")
    cluster.kill("n1")
    cluster.start_node("n2")
    until(lambda: listens(cluster.directory / "n2"), "the start of n2")

    for kind, line, body in predictions("x"):
        assert call(cluster, f"{kind}+tls", line, body, revoked)[0] == call(cluster, kind, line, body)[0] == 503, line
    for path in ("/readyz", "/models", "/models/chain"):
        assert call(cluster, "own+tls", f"GET {path}", key=revoked)[0] == 503
    if "grpc" in KINDS:
        assert (grpc(cluster, "ServerLive"), grpc_infer(cluster, "x")) == (0, 14)  # OK, UNAVAILABLE
    with pytest.raises(CommandFailed):
        cluster.look("members", "--timeout", "0.5", where=address)
    # An operator still sees what is going on.
    assert call(cluster, "own+tls", "GET /healthz", key=cluster.bob)[0] == 200
    assert [call(cluster, "own", f"GET {path}")[0] for path in ("/healthz", "/metrics", "/api/snapshot")] == [200] * 3
    assert cluster.json("status", where=str(cluster.directory / "n2"))["scheduler"] is None

    cluster.start_node("n1")
    assert until(lambda: {call(cluster, "own+tls", "GET /models", key=revoked)[0]} - {503}, "the quorum") == {401}
    assert call(cluster, "own+tls", "POST /models/chain", ["x"], cluster.bob)[0] == 200
