# Kafka as a Broker (features/streams/core/brokers.py).
from __future__ import annotations

from idunno.connectors.kafka.client.reader import KafkaConsumer
from idunno.connectors.kafka.client.writer import KafkaProducer
from idunno.features.streams.api import StreamSpec
from idunno.features.streams.core.brokers import Consumer, Producer


def consumer(stream: StreamSpec, attempt: int) -> Consumer:
    return KafkaConsumer(stream, attempt)


def producer(url: str) -> Producer:
    return KafkaProducer(url)
