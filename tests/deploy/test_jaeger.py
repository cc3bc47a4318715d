# A real Jaeger takes a cluster's spans in Zipkin's format, and shows them below the caller's span.
from __future__ import annotations

import http.client
import json
import socket
import struct
from contextlib import closing

import h2.connection
import h2.events
import pytest

from idunno.plugins.protocols.grpc.messages import MESSAGES
from tests.cluster.harness import DIGITS, Cluster, free_ports, until
from tests.connectors.servers import Server, program

LISTENERS = (
    "collector.zipkin.host-port",
    "query.http-server.host-port",
    "admin.http.host-port",
    "collector.grpc-server.host-port",
    "collector.http-server.host-port",
    "http-server.host-port",
    "processor.jaeger-binary.server-host-port",
    "processor.jaeger-compact.server-host-port",
    "processor.zipkin-compact.server-host-port",
    "query.grpc-server.host-port",
)
"""By default, they listen on all interfaces."""
PARENT, ROW = "00f067aa0ba902b7", [0.0] * 64


@pytest.fixture(scope="module")
def jaeger(tmp_path_factory):
    ports = dict(zip(LISTENERS, range(first := free_ports(len(LISTENERS)), first + len(LISTENERS)), strict=True))
    ports["reporter.grpc.host-port"] = ports["collector.grpc-server.host-port"]
    command = [program("jaeger-all-in-one"), *(f"--{name}=127.0.0.1:{port}" for name, port in ports.items())]
    agent = str(ports["processor.jaeger-compact.server-host-port"])
    own_traces = {"JAEGER_DISABLED": "true", "JAEGER_AGENT_HOST": "127.0.0.1", "JAEGER_AGENT_PORT": agent}
    log = tmp_path_factory.mktemp("jaeger") / "log"
    with Server(command, ports["query.http-server.host-port"], log, env=own_traces) as server:
        server.zipkin = f"http://127.0.0.1:{first}/api/v2/spans"
        yield server


@pytest.fixture(scope="module")
def cluster(jaeger):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OTEL_EXPORTER_ZIPKIN_ENDPOINT", jaeger.zipkin)
        patch.setenv("OTEL_SERVICE_NAME", "scoring")
        with Cluster(2) as made:
            made.grpc = free_ports(1)
            made.look("up", "--serve", f"grpc@{made.grpc}")
            made.look("deploy", "digits", str(DIGITS / "digits.onnx"))
            yield made


def predict(cluster, headers, row=ROW):
    with closing(http.client.HTTPConnection(cluster.members()[0]["http"].split()[0], timeout=30)) as connection:
        connection.request("POST", "/models/digits", json.dumps([row]), headers)
        return connection.getresponse().headers["X-Request-Id"]


def stored(jaeger, trace):
    """The spans that Jaeger has."""
    with closing(http.client.HTTPConnection("127.0.0.1", jaeger.port, timeout=30)) as connection:
        connection.request("GET", f"/api/traces/{trace}")
        found = json.load(connection.getresponse())["data"]
    for one in found or ():
        assert {process["serviceName"] for process in one["processes"].values()} == {"scoring"}
    return [span for one in found or () for span in one["spans"]]


def compared(cluster, jaeger, trace):
    """The first span of the trace in Jaeger, once that has the same tree as `idunno trace`."""
    own = json.loads(cluster.look("trace", trace, "--json"))["spans"]
    until(lambda: len(stored(jaeger, trace)) >= len(own), "Jaeger to have all spans")
    spans = {span["spanID"]: span for span in stored(jaeger, trace)}
    assert spans.keys() == {span["span"] for span in own}
    for span in own:
        theirs = spans[span["span"]]
        assert theirs["operationName"] == span["name"]
        assert [parent["spanID"] for parent in theirs["references"]] == [span["parent"]] * bool(span["parent"])
        assert theirs["duration"] == pytest.approx(span["seconds"] * 1e6, abs=2)
        assert theirs["startTime"] == pytest.approx(span["start"] * 1e6, abs=50_000)
    return own[0] | {"tags": {tag["key"]: tag["value"] for tag in spans[own[0]["span"]]["tags"]}}


def test_each_form_of_context_joins_its_trace_and_only_sampled_ones_are_exported(cluster, jaeger):
    predict(cluster, {"b3": f"{'f' * 32}-{PARENT}-0"})
    sampled = {
        "1" * 32: {"traceparent": f"01-{'1' * 32}-{PARENT}-01-later"},
        "2" * 32: {"b3": f"{'2' * 32}-{PARENT}-1"},
        "3" * 16: {"X-B3-TraceId": "3" * 16, "X-B3-SpanId": PARENT, "X-B3-Sampled": "1"},
    }
    for headers in sampled.values():
        predict(cluster, headers)
    for trace in sampled:
        first = compared(cluster, jaeger, trace)
        assert (first["parent"], first["tags"]["span.kind"]) == (PARENT, "server")
        assert first["tags"]["service.instance.id"] == "n1"
    assert stored(jaeger, "f" * 32) == []


def test_a_failed_request_that_starts_its_own_trace(cluster, jaeger):
    request = predict(cluster, {"b3": "1"}, ["secret"])
    first = compared(cluster, jaeger, trace := json.loads(cluster.look("trace", request, "--json"))["trace"])
    assert (first["parent"], first["tags"]["error"]) == ("", True)
    assert "secret" not in json.dumps(stored(jaeger, trace))


def test_grpc_metadata(cluster, jaeger):
    tensor = {"name": cluster.json("models", "digits")["inputs"][0]["name"], "datatype": "FP32", "shape": [1, 1, 8, 8]}
    message = MESSAGES["Infer"](
        model_name="digits", inputs=[tensor], raw_input_contents=[bytes(256)]
    ).SerializeToString()
    path = "/inference.GRPCInferenceService/ModelInfer"
    headers = {":method": "POST", ":scheme": "http", ":authority": "localhost", ":path": path}
    headers |= {"content-type": "application/grpc", "x-b3-traceid": "4" * 32, "x-b3-spanid": PARENT, "x-b3-flags": "1"}
    client, events = h2.connection.H2Connection(), []
    client.initiate_connection()
    client.send_headers(1, list(headers.items()))
    client.send_data(1, struct.pack(">?I", False, len(message)) + message, end_stream=True)
    with socket.create_connection(("127.0.0.1", cluster.grpc), timeout=30) as connection:
        while not any(isinstance(event, h2.events.StreamEnded) for event in events):
            connection.sendall(client.data_to_send())
            received = connection.recv(65536)
            assert received
            events = client.receive_data(received)
    first = compared(cluster, jaeger, "4" * 32)
    assert (first["parent"], first["error"]) == (PARENT, "")


def test_a_job_arrives_after_jaeger_was_killed(cluster, jaeger, monkeypatch):
    jaeger.kill()
    predict(cluster, {"b3": "1"})
    log = cluster.directory / "n1" / "logs" / "node.jsonl"
    until(lambda: "traces are not exported" in log.read_text(), "the warning")
    jaeger.start()
    monkeypatch.setenv("B3", f"{'5' * 16}-{PARENT}-d")
    cluster.look("infer", "digits", str(DIGITS / "digits.zip"), "--batch-size", "600")
    first = compared(cluster, jaeger, "5" * 16)
    assert (first["name"], first["parent"]) == ("job of digits", PARENT)
