# gRPC without a network: limits, keys, and clients that leave. tests/clients has the real clients.
from __future__ import annotations

import json
import struct
import time
from typing import Any

import pytest

pytest.importorskip("google.protobuf")
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from idunno.gateway.http import config
from idunno.gateway.http2.connection import LAST_STREAM
from idunno.gateway.http2.grpc import STREAMING_MAX
from idunno.gateway.inference.core.request import DEADLINE_MAX_S
from idunno.plugins.protocols.grpc.messages import MESSAGES
from idunno.plugins.protocols.grpc.routes import _as_binary_request
from tests.unit.plugins.protocols.grpc.grpc_client import Client, infer

CHECK, WATCH = "/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"
REFLECT = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
SERVING, NOT_SERVING, SERVICE_UNKNOWN = 1, 2, 3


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
    client.site.now += 1 + config.PAUSE_S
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


def framed(kind: str, **fields: Any) -> bytes:
    message = MESSAGES[kind](**fields).SerializeToString()
    return struct.pack(">?I", False, len(message)) + message


@pytest.mark.parametrize(
    ("timeout", "parameter_s", "seconds"),
    [("", 0, 30), ("2M", 0, 120), ("500m", 0, 0.5), ("99999999H", 0, DEADLINE_MAX_S), ("2M", 50, 50), ("5S", 50, 5)],
)
def test_the_deadline_of_a_call_is_that_of_its_request(timeout: str, parameter_s: int, seconds: float) -> None:
    client, message = Client(holds=True), MESSAGES["Infer"].FromString(infer()[5:])
    parameters = [{"key": "timeout", "value": {"int64_param": parameter_s * 10**6}}]
    data = framed("Infer", model_name="digits", inputs=message.inputs, parameters=parameters)
    began = time.monotonic()
    client.send("ModelInfer", data, timeout=timeout)
    assert began - 1e-6 <= client.predictions.asked[0].deadline - seconds <= time.monotonic()


def test_a_call_ends_at_its_deadline_and_leaves_the_queue() -> None:
    client = Client(holds=True)
    client.send("ModelInfer", infer(), timeout="soon")
    assert client.outcome()[0] == 3
    client.send("ModelInfer", infer(), timeout="2M")
    client.wait(60)
    assert not client.headers
    client.wait(60)
    assert client.outcome() == (4, "the call's deadline of 120 s has passed")
    assert client.predictions.cancelled == client.predictions.asked
    assert not client.site.memory.used


def test_a_stopping_server_names_its_last_call_and_finishes_it() -> None:
    client = Client(holds=True)
    client.server.shut_down()
    client.send("ModelInfer", infer())  # it crosses the first GOAWAY
    assert client.h2.last_streams == [LAST_STREAM, client.number]
    client.send("ModelInfer", infer())
    assert client.headers == {b"reset": b"REFUSED_STREAM"}
    assert not client.transport.ended
    (prediction,) = client.predictions.asked
    client.predictions.go(prediction)
    client.exchange()
    assert (client.outcome(), client.transport.ended) == ((0, ""), True)


def test_an_idle_connection_goes_away_even_if_its_client_is_silent() -> None:
    client = Client()
    for seconds in (config.IDLE_S, config.LINGER_S, config.LINGER_S):
        assert not client.transport.closed
        client.site.now += seconds + 1
        client.server.check_timeouts()
    client.h2.receive_data(bytes(client.transport.written))
    assert (client.h2.last_streams, client.transport.closed) == ([LAST_STREAM, 0], True)


@pytest.mark.parametrize("error", [0, 2])
def test_a_client_that_goes_away_gets_its_answers_unless_it_has_failed(error: int) -> None:
    client = Client(holds=True)
    client.send("ModelInfer", infer())
    client.server.data_received(bytes([0, 0, 8, 7, *[0] * 12, error]))
    client.predictions.go(client.predictions.asked[0])
    client.exchange()
    assert (client.transport.closed, client.transport.ended) == (bool(error), not error)
    assert error or client.outcome() == (0, "")


def test_health_is_readiness_and_tells_nothing_of_models() -> None:
    client = Client(is_open=True)

    def check(service: str) -> int:
        client.send(CHECK, framed("HealthCheckRequest", service=service))
        return client.messages("HealthCheckResponse")[0].status if client.data else -client.outcome()[0]

    names = ("", "inference.GRPCInferenceService", "liveness", "digits", "none")
    assert list(map(check, names)) == [SERVING, SERVING, SERVING, -5, -5]
    client.predictions.is_caught_up = False
    assert list(map(check, names)) == [NOT_SERVING, NOT_SERVING, SERVING, -5, -5]
    client.send(WATCH, framed("HealthCheckRequest", service="digits"))
    assert [one.status for one in client.messages("HealthCheckResponse")] == [SERVICE_UNKNOWN]


def test_a_watch_reports_each_change_and_does_not_hold_a_stop() -> None:
    client = Client(is_open=True)
    client.predictions.is_caught_up = False
    client.send(WATCH, framed("HealthCheckRequest"))
    client.predictions.is_caught_up = True
    for _ in range(3):
        client.wait(config.IDLE_S + 1)
    assert not client.h2.last_streams
    client.site.is_unready = client.site.is_stopping = True
    client.server.shut_down()
    client.exchange()
    assert [one.status for one in client.messages("HealthCheckResponse")] == [NOT_SERVING, SERVING, NOT_SERVING]
    assert (client.outcome()[0], client.transport.ended, client.site.memory.used) == (14, True, 0)


def test_reflection_answers_each_message_of_a_bounded_stream() -> None:
    client = Client(is_open=True)
    symbol = framed("Reflect", file_containing_symbol="grpc.health.v1.Health.Watch")
    client.send(REFLECT, framed("Reflect", list_services="") + symbol + framed("Reflect", file_by_filename="none"))
    services, file, missing = client.messages("Reflected")
    assert "inference.GRPCInferenceService" in [one.name for one in services.list_services_response.service]
    (health,) = FileDescriptorProto.FromString(file.file_descriptor_response.file_descriptor_proto[0]).service
    assert [(one.name, one.server_streaming) for one in health.method] == [("Check", False), ("Watch", True)]
    assert (missing.error_response.error_code, client.outcome()) == (5, (0, ""))
    client = Client()
    client.send(REFLECT, symbol * 300)
    assert (client.outcome()[0], client.site.memory.used) == (8, 0)


def test_a_connection_has_few_calls_that_stream() -> None:
    client = Client(is_open=True)
    for _ in range(STREAMING_MAX + 1):
        client.send(WATCH, framed("HealthCheckRequest"))
    assert client.outcome()[0] == 8
    client.send(CHECK, framed("HealthCheckRequest"))
    assert client.outcome() == (0, "")


def test_reflection_leaves_the_memory_to_callers_with_a_key() -> None:
    client = Client(is_open=True)
    client.site.memory.common.small.add(config.MEMORY_BYTES_MAX // 2)
    client.send(REFLECT, framed("Reflect", list_services=""))
    assert client.outcome()[0] == 8
