# gRPC without a network: limits, keys, and clients that leave. tests/clients has the real clients.
from __future__ import annotations

import json
import struct
from typing import Any
from urllib.parse import unquote

import pytest

pytest.importorskip("h2")
import h2.connection
import h2.events

from idunno.gateway.control.messages import Address
from idunno.gateway.http import config
from idunno.gateway.protocols.grpc.connection import GrpcConnection
from idunno.gateway.protocols.grpc.messages import MESSAGES
from idunno.gateway.protocols.grpc.routes import _as_binary_request
from idunno.gateway.server import HttpServer
from tests.support.fake_models import FakePredictions
from tests.unit.gateway.transport import Transport


class Client:
    def __init__(self, *, holds: bool = False, is_open: bool = False) -> None:
        self.predictions = FakePredictions(holds=holds)
        self.site = HttpServer(self.predictions, address=Address("grpc", is_open))._site
        self.transport, self.server, self.h2 = Transport(), GrpcConnection(self.site), h2.connection.H2Connection()
        self.server.connection_made(self.transport)
        self.h2.initiate_connection()
        self.headers: dict[bytes, bytes] = {}
        self.data = b""
        self.exchange()

    def send(self, call: str, data: bytes, *, ends: bool = True, host: str = "localhost") -> None:
        self.headers, self.data, self.number = {}, b"", self.h2.get_next_available_stream_id()
        path = f"/inference.GRPCInferenceService/{call}"
        self.h2.send_headers(
            self.number, [(":method", "POST"), (":scheme", "http"), (":authority", host), (":path", path)]
        )
        for at in range(0, len(data), 16_000):
            self.h2.send_data(self.number, data[at : at + 16_000])
        if ends:
            self.h2.end_stream(self.number)
        self.exchange()

    def exchange(self) -> None:
        while (sent := self.h2.data_to_send()) or self.transport.written:
            self.server.data_received(sent)
            written = bytes(self.transport.written)
            self.transport.written.clear()
            for event in self.h2.receive_data(written):
                self.headers |= dict(getattr(event, "headers", ()))
                if isinstance(event, h2.events.DataReceived):
                    self.data += event.data
                    self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)

    def outcome(self) -> tuple[int, str]:
        return int(self.headers[b"grpc-status"]), unquote(self.headers.get(b"grpc-message", b"").decode())


def infer(rows: int = 1, model: str = "digits", **contents: Any) -> bytes:
    values = contents or {"fp32_contents": [1, 2, 3, 4] * rows}
    tensor = {"name": "image", "datatype": "FP32", "shape": [rows, 1, 2, 2], "contents": values}
    message = MESSAGES["Infer"](model_name=model, id="a", inputs=[tensor]).SerializeToString()
    return struct.pack(">?I", False, len(message)) + message


def test_a_response_that_is_larger_than_the_window_arrives_whole() -> None:
    client = Client()
    client.send("ModelInfer", infer(4000))
    answer = MESSAGES["Inferred"].FromString(client.data[5:])
    assert client.outcome() == (0, "")
    assert (answer.id, [list(output.shape) for output in answer.outputs]) == ("a", [[4000], [4000, 3]])
    assert answer.raw_output_contents == [struct.pack("<q", 1) * 4000, struct.pack("<3f", 2, 3, 4) * 4000]
    assert b"x-request-id" in client.headers
    assert not client.site.memory.used


@pytest.mark.parametrize(
    ("call", "data", "status", "text"),
    [
        ("ModelInfer", infer(model="grün/%"), 5, "there is no model 'grün/%'"),
        ("ModelInfer", infer(fp32_contents=[1]), 3, "image"),
        ("ModelInfer", infer()[:-1], 3, "gRPC message"),
        ("ModelInfer", b"", 3, "gRPC message"),
        ("ModelInfer", b"\0\0\0\0\2\xff\xff", 3, "Open Inference Protocol"),
        ("ModelInfer", b"\1" + infer()[1:], 12, "compressed"),
        ("ModelInfer", infer(100), 8, "use `idunno infer`"),
        ("ModelConfig", b"", 12, "ModelMetadata"),
    ],
    ids=range(8),
)
def test_what_is_wrong_is_said_and_the_connection_goes_on(
    call: str, data: bytes, status: int, text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(config, "BODY_BYTES_MAX", 1000)
    client = Client()
    client.send(call, data)
    assert client.outcome()[0] == status
    assert text in client.outcome()[1]
    client.send("ModelInfer", infer())
    assert client.outcome() == (0, "")
    assert not client.site.memory.used


def test_a_timeout_longer_than_the_models_gets_a_warning() -> None:
    client, message = Client(), MESSAGES["Infer"].FromString(infer()[5:])
    message.parameters.add(key="timeout", value={"int64_param": 600_000_000})
    data = message.SerializeToString()
    client.send("ModelInfer", struct.pack(">?I", False, len(data)) + data)
    (parameter,) = MESSAGES["Inferred"].FromString(client.data[5:]).parameters
    assert (parameter.key, "60 s" in parameter.value.string_param) == ("warning", True)


def test_host_and_key_are_checked_before_the_message() -> None:
    client = Client()
    client.send("ModelInfer", b"", ends=False, host="other.example")
    assert client.outcome()[0] == 7
    client = Client(is_open=True)
    client.send("ModelInfer", b"", ends=False)
    assert client.outcome()[0] == 16


def test_a_slow_call_is_refused_and_a_cancelled_one_leaves_the_queue() -> None:
    client = Client(holds=True)
    client.send("ModelInfer", infer()[:9], ends=False)
    client.site.now += 2 * config.SLOW_S
    client.server.check_timeouts()
    client.exchange()
    assert client.outcome()[0] == 4
    client.send("ModelInfer", infer())
    client.h2.reset_stream(client.number)
    client.exchange()
    assert client.predictions.cancelled == client.predictions.asked != []
    assert not client.site.memory.used


def test_parameters_keep_their_types():
    message = MESSAGES["Infer"](model_name="digits")
    given = {"bool": False, "int64": 0, "double": 0.5, "string": "007"}
    for kind, value in given.items():
        message.parameters.add(key=kind, value={f"{kind}_param": value})
    body, size = _as_binary_request(MESSAGES["Infer"].FromString(message.SerializeToString()))
    assert repr(json.loads(body[:size])["parameters"]) == repr(given | {"binary_data_output": True})
