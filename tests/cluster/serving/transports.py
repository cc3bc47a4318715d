# Every way to get a prediction, as one function each: (node, model, rows) -> outputs. Each raises
# the IdunnoError that its client sees.
from __future__ import annotations

import http.client
import json
import re
import socket
import struct
from collections.abc import Iterator
from contextlib import closing
from typing import Any, NamedTuple
from urllib.parse import unquote

import h2.connection
import h2.events

import idunno
from idunno.base.errors import from_code
from idunno.plugins.protocols.grpc.messages import INFERENCE, MESSAGES

GRPC_CODES = {"3": "invalid-argument", "5": "not-found", "13": "model-failed", "14": "not-ready"}


class Node(NamedTuple):
    http: str
    grpc: str
    client: idunno.Cluster


def _post(node, path, document, **headers):
    with closing(http.client.HTTPConnection(node.http, timeout=60)) as connection:
        connection.request("POST", path, json.dumps(document), {k.replace("_", "-"): v for k, v in headers.items()})
        response = json.loads(connection.getresponse().read())
    if "error" in response:
        raise from_code(response["code"], response["error"])
    return response


def native(node, model, rows):
    return _post(node, f"/models/{model}", rows)["outputs"]


def open_inference(node, model, rows):
    tensor = {"name": "x", "datatype": "FP64", "shape": [len(rows), len(rows[0])], "data": sum(rows, [])}  # noqa: RUF017
    return _post(node, f"/v2/models/{model}/infer", {"inputs": [tensor]})["outputs"][0]["data"]


def grpc(node, model, rows):
    values = {"fp64_contents": [value for row in rows for value in row]}
    tensor = {"name": "x", "datatype": "FP64", "shape": [len(rows), len(rows[0])], "contents": values}
    message = MESSAGES["Infer"](model_name=model, inputs=[tensor]).SerializeToString()
    state, headers, data = h2.connection.H2Connection(), {}, b""
    state.initiate_connection()
    path = f"/{INFERENCE}/ModelInfer"
    state.send_headers(1, [(":method", "POST"), (":scheme", "http"), (":authority", node.grpc), (":path", path)])
    state.send_data(1, struct.pack(">?I", False, len(message)) + message, end_stream=True)
    host, port = node.grpc.split(":")
    with socket.create_connection((host, int(port)), timeout=60) as connection:
        while b"grpc-status" not in headers:
            connection.sendall(state.data_to_send())
            received = connection.recv(65536)
            assert received, "the connection ended without a status"
            for event in state.receive_data(received):
                headers |= dict(getattr(event, "headers", ()))
                data += event.data if isinstance(event, h2.events.DataReceived) else b""
    if headers[b"grpc-status"] != b"0":
        raise from_code(GRPC_CODES[headers[b"grpc-status"].decode()], unquote(headers[b"grpc-message"].decode()))
    (raw,) = MESSAGES["Inferred"].FromString(data[5:]).raw_output_contents
    return list(struct.unpack(f"<{len(rows)}d", raw))


def python(node, model, rows):
    return node.client.predict(model, rows).outputs


def application(node, model, rows):
    return native(node, f"{model}-app", rows)


def application_from_python(node, model, rows):
    return python(node, f"{model}-app", rows)


def durable(node, model, rows):
    return _post(node, f"/models/{model}", rows, idempotency_key=f"{node.http} {rows}")["outputs"]


PREDICTIONS = (native, open_inference, grpc, python, application, application_from_python, durable)


def events(node, model, value) -> Iterator[Any]:
    """The chunks of server-sent events. It raises an error event, and fails without `done`."""
    with closing(http.client.HTTPConnection(node.http, timeout=60)) as connection:
        connection.request("POST", f"/models/{model}", json.dumps(value), {"Accept": "text/event-stream"})
        with connection.getresponse() as response:
            if response.status != 200:
                error = json.loads(response.read())
                raise from_code(error["code"], error["error"])
            assert response.headers["content-type"] == "text/event-stream"
            while event := b"".join(iter(response.readline, b"\n")) if response.peek(1) else b"":
                name, data = re.fullmatch(rb"(?:event: (\w+)\n)?data: (.*)\n", event).groups()
                if name == b"error":
                    raise from_code(json.loads(data)["code"], json.loads(data)["error"])
                if name == b"done":
                    assert response.read() == b""
                    return
                yield json.loads(data)
    raise AssertionError("the stream ended without `done` or `error`")


def iterator(node, model, value) -> Iterator[Any]:
    return node.client.stream(model, value)


STREAMS = (events, iterator)
