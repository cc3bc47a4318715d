import os
import secrets
from contextlib import ExitStack, closing

import pytest

from idunno.plugins.connectors.kafka import connection
from idunno.plugins.connectors.registry import connector_of
from tests.connectors.brokers.support import Redis, persist, spec
from tests.connectors.mock_kafka import MockKafka


@pytest.fixture(autouse=True)
def _own_settings(monkeypatch):
    for name in list(os.environ):
        if name.startswith(("IDUNNO_KAFKA", "IDUNNO_REDIS", "KCAT_", "REDISCLI_")):
            monkeypatch.delenv(name)
    monkeypatch.setattr(connection, "WAIT_S", 0.3)
    monkeypatch.setattr(connection, "REFRESH_S", 0)


@pytest.fixture(scope="package")
def kafka():
    with MockKafka() as broker:
        yield broker


@pytest.fixture(scope="package")
def redis(tmp_path_factory):
    with Redis(tmp_path_factory.mktemp("redis")) as server:
        yield server


@pytest.fixture
def topic():
    return f"t{secrets.token_hex(4)}"


class Clients(ExitStack):
    def consumer(self, url, attempt=1, **changes):
        return self.enter_context(closing(persist(connector_of(url).consumer, spec(url, **changes), attempt)))

    def producer(self, url):
        return self.enter_context(closing(persist(connector_of(url).producer, url)))

    def write(self, url, messages):
        producer = self.producer(url)
        producer.send(messages)
        return persist(producer.flush)


@pytest.fixture
def clients():
    with Clients() as opened:
        yield opened
