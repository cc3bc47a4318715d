"""Chooses the partition of an output or a dead letter (see `idunno docs streams`).

The writer must know it before librdkafka gets the message, because it keeps each partition's order.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

import confluent_kafka as kafka

from idunno.plugins.connectors.interface import InvalidArgument
from idunno.plugins.connectors.interface.brokers import Message

type Partitioner = Callable[[bytes, int], int]

_PARTITIONERS: Final[dict[str, Partitioner]] = {
    "murmur2": kafka.murmur2,
    "consistent": kafka.consistent,
    "fnv1a": kafka.fnv1a,
}


def partitioner_of(settings: Mapping[str, str]) -> Partitioner | None:
    """None if the settings name none. Raises InvalidArgument."""
    name = settings.get("partitioner") or settings.get("topic.partitioner")
    if not name:
        return None
    # The `_random` variants differ only for messages without a key, which keep their order here.
    if (partitioner := _PARTITIONERS.get(name.removesuffix("_random"))) is None:
        raise InvalidArgument(
            f"the partitioner in the Kafka properties file must keep a key's messages in order: set it to one of "
            f"{', '.join(_PARTITIONERS)}, or remove it"
        )
    return partitioner


def partition_of(message: Message, count: int, partitioner: Partitioner | None) -> int:
    """`count`: the partitions of the target."""
    # If it divides the source's count, the remainder is what the source's producer would choose
    # here, whichever hash that uses.
    if message.key is None or (partitioner is None and message.partition_count % count == 0):
        return message.partition % count
    return (partitioner or kafka.murmur2)(message.key, count)
