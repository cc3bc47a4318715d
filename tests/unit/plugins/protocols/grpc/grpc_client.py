"""A client of gRPC without a network."""

from __future__ import annotations

import struct
import time
from typing import Any
from urllib.parse import unquote

import h2.connection
import h2.events

from idunno.gateway.control.messages import Address
from idunno.gateway.http2.grpc import GrpcConnection
from idunno.gateway.server import HttpServer
from idunno.plugins.protocols.grpc.messages import MESSAGES, streaming
from tests.support.fake_models import FakePredictions
from tests.unit.gateway.transport import Transport


class Http2(h2.connection.H2Connection):
    """A client that goes on after a GOAWAY, as those of gRPC do."""

    def __init__(self) -> None:
        super().__init__()
        self.last_streams: list[int] = []

    def _receive_goaway_frame(self, frame):
        assert frame.error_code == 0
        self.last_streams.append(frame.last_stream_id)
        return [], []


class Client:
    def __init__(self, *, holds: bool = False, is_open: bool = False) -> None:
        self.predictions = FakePredictions(holds=holds)
        self.site = HttpServer(self.predictions, address=Address("grpc", is_open))._site
        self.transport, self.server, self.h2 = Transport(), GrpcConnection(self.site, streaming), Http2()
        self.server.connection_made(self.transport)
        self.h2.initiate_connection()
        self.headers: dict[bytes, bytes] = {}
        self.data = b""
        self.exchange()

    def send(self, call: str, data: bytes, *, ends: bool = True, host: str = "localhost", timeout: str = "") -> None:
        self.headers, self.data, self.number = {}, b"", self.h2.get_next_available_stream_id()
        path = call if "/" in call else f"/inference.GRPCInferenceService/{call}"
        headers = [(":method", "POST"), (":scheme", "http"), (":authority", host), (":path", path)]
        self.h2.send_headers(self.number, headers + [("grpc-timeout", timeout)] * bool(timeout))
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
                if isinstance(event, h2.events.StreamReset):
                    self.headers[b"reset"] = event.error_code.name.encode()
                if isinstance(event, h2.events.DataReceived):
                    self.data += event.data
                    self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)

    def wait(self, seconds: float) -> None:
        self.site.now += seconds
        self.site.clock = lambda: time.monotonic() + self.site.now
        self.server.check_timeouts()
        self.exchange()

    def messages(self, kind: str) -> list[Any]:
        found, rest = [], self.data
        while rest:
            end = 5 + int.from_bytes(rest[1:5])
            found.append(MESSAGES[kind].FromString(rest[5:end]))
            rest = rest[end:]
        return found

    def outcome(self) -> tuple[int, str]:
        return int(self.headers[b"grpc-status"]), unquote(self.headers.get(b"grpc-message", b"").decode())


def infer(rows: int = 1, model: str = "digits", **contents: Any) -> bytes:
    values = contents or {"fp32_contents": [1, 2, 3, 4] * rows}
    tensor = {"name": "image", "datatype": "FP32", "shape": [rows, 1, 2, 2], "contents": values}
    message = MESSAGES["Infer"](model_name=model, id="a", inputs=[tensor]).SerializeToString()
    return struct.pack(">?I", False, len(message)) + message
