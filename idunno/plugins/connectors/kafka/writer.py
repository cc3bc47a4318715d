# Writes to a topic, in order and without giving up.
#
# Rule 1: librdkafka gets one record batch for each partition at a time. A broker refuses a batch as
#         a whole, and librdkafka would go on with the next, which would overtake it.
# Rule 2: a message is refused only if the broker refuses it alone. A refused batch is halved.
from __future__ import annotations

import logging
import time
from collections import defaultdict, deque
from collections.abc import Sequence
from functools import partial
from typing import Final

import confluent_kafka as kafka
from confluent_kafka import KafkaError, KafkaException

from idunno.plugins.connectors.interface.brokers import Message, Producer
from idunno.plugins.connectors.kafka import connection
from idunno.plugins.connectors.kafka.partitions import partition_of, partitioner_of

_BATCH_BYTES: Final = 900_000
"""Below a broker's default limit of 1 MiB. A larger message is a batch by itself."""
_FRAMING_BYTES: Final = 32
"""At most this is added to a message, and to a header."""
_DEFAULTS: Final = {"queue.buffering.max.kbytes": 32_768, "socket.timeout.ms": 30_000}
_FIXED: Final = {
    "enable.idempotence": True,
    "acks": "all",
    "retries": 2**31 - 1,
    "message.timeout.ms": 0,  # never
    "delivery.report.only.error": True,
    # Only `flush` ends a batch.
    "linger.ms": 900_000,
    "batch.size": 1_000_000,
    "batch.num.messages": 1_000_000,
}
_FAULTS_OF_A_MESSAGE: Final = (
    KafkaError.MSG_SIZE_TOO_LARGE,
    KafkaError.RECORD_LIST_TOO_LARGE,
    KafkaError.INVALID_RECORD,
    KafkaError._INVALID_DIFFERENT_RECORD,  # for the others in its batch, so never for one that is alone
)


class Writer(Producer):
    def __init__(self, url: str) -> None:
        self._connection = connection.Connection(url)
        self._partitioner = partitioner_of(self._connection.settings)
        self._handle = self._connection.open(kafka.Producer, _DEFAULTS, _FIXED)
        self._batch_bytes = min(_BATCH_BYTES, int(self._connection.settings.get("message.max.bytes", 10**6)) * 9 // 10)
        self._messages: list[Message] = []
        self._queued = 0  # how many of them have been put in `_waiting`
        # All by the target's partition, with indexes into `_messages`.
        self._waiting: dict[int, deque[int]] = defaultdict(deque)
        self._in_flight: dict[int, list[int]] = {}
        self._limits: dict[int, int] = {}  # messages in a batch, after a refusal
        self._errors: dict[int, KafkaError] = {}  # by index
        self._refused: dict[int, str] = {}
        self._partitions, self._refresh_at = 0, 0.0
        try:
            with self._connection.explaining(self._handle):
                self._refresh()
        except BaseException:
            self.close()
            raise

    def send(self, messages: Sequence[Message]) -> None:
        self._messages += messages

    def flush(self) -> dict[int, str]:
        if not self._messages:
            return {}
        with self._connection.explaining(self._handle):
            self._refresh()
            for index in range(self._queued, len(self._messages)):
                self._waiting[partition_of(self._messages[index], self._partitions, self._partitioner)].append(index)
            self._queued = len(self._messages)
            deadline = time.monotonic() + connection.WAIT_S
            while self._in_flight or any(self._waiting.values()):
                if not self._in_flight:
                    self._in_flight = {partition: self._produce(partition) for partition in self._waiting}
                if self._handle.flush(max(0.0, deadline - time.monotonic())):
                    raise KafkaException(
                        KafkaError(
                            KafkaError._TIMED_OUT, "messages are not acknowledged; too few replicas may be in sync"
                        )
                    )
                self._settle()
        refused, self._refused, self._messages, self._queued = self._refused, {}, [], 0
        self._limits.clear()
        return refused

    def close(self) -> None:
        try:
            self._handle.purge()  # `close` would wait for them without end
            self._handle.close()
        except (KafkaException, RuntimeError) as error:  # after a fatal error, or closed already
            self._connection.log(logging.DEBUG, "closing a producer: %s", error)

    def _refresh(self) -> None:
        if time.monotonic() >= self._refresh_at:
            self._partitions = self._connection.count_partitions(self._handle)
            self._refresh_at = time.monotonic() + connection.REFRESH_S

    def _produce(self, partition: int) -> list[int]:
        """Hands the partition's next batch to librdkafka."""
        waiting, room, limit = self._waiting[partition], self._batch_bytes, self._limits.get(partition)
        produce, topic, report = self._handle.produce, self._connection.topic, self._report
        batch: list[int] = []
        while waiting and len(batch) != limit:
            message = self._messages[index := waiting[0]]
            room -= len(message.value or b"") + len(message.key or b"") + _FRAMING_BYTES
            for name, value in message.headers:
                room -= 4 * len(name) + len(value or b"") + _FRAMING_BYTES
            if room < 0 and batch:
                break
            try:
                produce(
                    topic, message.value, message.key, partition, partial(report, index), headers=[*message.headers]
                )
            except BufferError:
                if len(self._handle):
                    break
                self._errors[index] = KafkaError(
                    KafkaError.MSG_SIZE_TOO_LARGE, "larger than queue.buffering.max.kbytes"
                )
            except KafkaException as error:
                if batch:
                    break
                self._errors[index] = error.args[0]
            batch.append(waiting.popleft())
            if index in self._errors:
                break
        return batch

    def _report(self, index: int, error: KafkaError | None, _: object) -> None:
        if error is not None:
            self._errors[index] = error

    def _settle(self) -> None:
        """Takes back what has failed. Raises KafkaException if that is not a message's fault."""
        batches, errors, self._in_flight, self._errors = self._in_flight, self._errors, {}, {}
        for partition, batch in batches.items():
            failed = [index for index in batch if index in errors] if errors else []
            if not failed:
                if batch and partition in self._limits:
                    self._limits[partition] = min(2 * self._limits[partition], len(self._messages))
            elif len(batch) == 1 and errors[batch[0]].code() in _FAULTS_OF_A_MESSAGE:
                self._refused[batch[0]] = self._connection.reason(errors[batch[0]])
            else:
                self._waiting[partition].extendleft(reversed(failed))
                self._limits[partition] = max(1, len(batch) // 2)
        for error in errors.values():
            if error.code() not in _FAULTS_OF_A_MESSAGE:
                self._refresh_at = 0.0  # librdkafka refuses a topic until new metadata clears its error
                raise KafkaException(error)
