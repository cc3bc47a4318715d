# Kafka as a Broker (features/streams/core/brokers.py).
from __future__ import annotations

from idunno.features.streams.api import StreamSpec
from idunno.features.streams.core.brokers import Consumer, Producer
from idunno.plugins.connectors.kafka.client.reader import KafkaConsumer
from idunno.plugins.connectors.kafka.client.writer import KafkaProducer


def consumer(stream: StreamSpec, attempt: int) -> Consumer:
    return KafkaConsumer(stream, attempt)


def producer(url: str) -> Producer:
    return KafkaProducer(url)
