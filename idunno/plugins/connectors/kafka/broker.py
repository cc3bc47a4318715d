# Kafka as a Broker (interface/brokers.py).
from __future__ import annotations

from idunno.plugins.connectors.interface.brokers import Consumer, Producer, StreamSpec
from idunno.plugins.connectors.kafka.reader import KafkaConsumer
from idunno.plugins.connectors.kafka.writer import KafkaProducer


def consumer(stream: StreamSpec, attempt: int) -> Consumer:
    return KafkaConsumer(stream, attempt)


def producer(url: str) -> Producer:
    return KafkaProducer(url)
