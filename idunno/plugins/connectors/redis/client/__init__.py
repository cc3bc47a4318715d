# Redis Streams as a Broker (features/streams/core/brokers.py).
from __future__ import annotations

from idunno.features.streams.api import StreamSpec
from idunno.features.streams.core.brokers import Consumer, Producer
from idunno.plugins.connectors.redis.client.reader import RedisConsumer
from idunno.plugins.connectors.redis.client.writer import RedisProducer


def consumer(stream: StreamSpec, attempt: int) -> Consumer:
    return RedisConsumer(stream)


def producer(url: str) -> Producer:
    return RedisProducer(url)
