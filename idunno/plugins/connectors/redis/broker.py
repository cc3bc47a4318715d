# Redis Streams as a Broker (interface/brokers.py).
from __future__ import annotations

from idunno.plugins.connectors.interface.brokers import Consumer, Producer, StreamSpec
from idunno.plugins.connectors.redis.reader import RedisConsumer
from idunno.plugins.connectors.redis.writer import RedisProducer


def consumer(stream: StreamSpec, attempt: int) -> Consumer:
    return RedisConsumer(stream)


def producer(url: str) -> Producer:
    return RedisProducer(url)
