"""What the clients of gRPC send in heavy use is no flood."""

from __future__ import annotations

import pytest
from h2.settings import SettingCodes

from tests.unit.plugins.protocols.grpc.grpc_client import Client, infer


@pytest.fixture(autouse=True)
def little_credit(monkeypatch):
    monkeypatch.setattr("idunno.gateway.http2.frames.CREDIT_MAX", 100)


def test_a_client_may_answer_each_frame_with_updates_and_a_ping():
    client = Client()
    client.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 100})

    def acknowledge(size, number):
        client.h2.increment_flow_control_window(1)
        client.h2.ping(bytes(8))
        if not client.h2.streams[number].closed:
            client.h2.increment_flow_control_window(100, number)

    client.h2.acknowledge_received_data = acknowledge
    client.send("ModelInfer", infer(300))
    assert (client.outcome(), client.site.memory.used) == ((0, ""), 0)


@pytest.mark.parametrize(("waited_s", "is_closed"), [(0.05, False), (0, True)])
def test_only_calls_that_are_cancelled_at_once_are_a_flood(waited_s, is_closed):
    client, now = Client(holds=True), [0.0]
    client.exchange = lambda: client.server.data_received(client.h2.data_to_send())  # it reads nothing
    client.site.clock = lambda: now[0]
    for _ in range(30):
        if not client.transport.closed:
            client.send("ModelInfer", infer())
            now[0] += waited_s
            client.h2.reset_stream(client.number)
            client.exchange()
    assert (client.transport.closed, client.site.memory.used) == (is_closed, 0)
