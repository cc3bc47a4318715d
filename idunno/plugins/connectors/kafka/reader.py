# Reads all partitions of a topic, and keeps the offsets in a consumer group.
#
# Rule 1: it assigns itself the partitions and never joins the group. The cluster already chooses
#         the one reader, so there is no session to expire and no rebalance to wait for. A broker
#         takes such commits only while the group has no members.
# Rule 2: every partition has a commit before it is read, and the commit's metadata names the
#         reader. That reveals another stream in the same group.
from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from operator import methodcaller
from typing import Any, Final

import confluent_kafka as kafka
from confluent_kafka import KafkaError, KafkaException, TopicPartition

from idunno.plugins.connectors.interface import Conflict, InvalidArgument
from idunno.plugins.connectors.interface.brokers import Consumer, Headers, Message, StreamSpec, taken_by
from idunno.plugins.connectors.kafka import connection
from idunno.plugins.connectors.kafka.owner import Owner

RENEW_S: Final = 600.0
"""A broker forgets an offset a week after its commit by default, also while the stream runs."""

_DEFAULTS: Final = {
    "queued.max.messages.kbytes": 16_384,
    "queued.min.messages": 20_000,
    "fetch.max.bytes": 2 << 20,  # one response may exceed both bounds; a larger message still arrives
    "fetch.queue.backoff.ms": 20,  # the default of a second would let so short a queue run empty
    "socket.timeout.ms": 10_000,
}
_FIXED: Final = {
    "enable.auto.commit": False,
    "enable.auto.offset.store": False,
    "auto.offset.reset": "earliest",  # after retention has removed the next message
    "isolation.level": "read_committed",
    "allow.auto.create.topics": False,
    "enable.partition.eof": True,
    "group.protocol": "classic",  # the announced default, `consumer`, refuses the next setting
    "session.timeout.ms": 2_000,  # without a session, only how long a commit waits for a coordinator
    "message.max.bytes": 1_000_000,  # a file's value is for producers, and may exceed fetch.max.bytes
}
_call_headers: Final = methodcaller("headers")
"""For a name that is not UTF-8, the library sets an exception and returns a broken list. This call
checks for that; the interpreter's optimized one does not."""


class Reader(Consumer):
    def __init__(self, stream: StreamSpec, attempt: int) -> None:
        self._stream, self._owner = stream, Owner(stream.name, attempt, secrets.token_hex(4))
        self._connection = connection.Connection(stream.source)
        self._read: dict[int, int] = {}  # by partition, the offset after what was polled
        self._done: dict[int, int] = {}  # and after what was committed
        self._uncommitted = 0
        self._refresh_at, self._renew_at = 0.0, time.monotonic() + RENEW_S
        self._committing = False
        self._commit_error: KafkaError | None = None
        self._failure: KafkaError | None = None
        fixed = _FIXED | {"group.id": stream.group, "on_commit": self._note_commit}
        with ExitStack() as opened:
            # On the fetcher, requests would wait behind long polls, and errors behind messages.
            self._control = self._connection.open(kafka.Consumer, _DEFAULTS, fixed)
            opened.callback(self._control.close)
            self._fetcher = self._connection.open(kafka.Consumer, _DEFAULTS, fixed)
            opened.callback(self._fetcher.close)
            self._opened = opened.pop_all()
        try:
            self.keep_alive()
        except BaseException:
            self.close()
            raise

    def poll(self, limit: int, wait_s: float) -> list[Message]:
        self.keep_alive()
        deadline = time.monotonic() + wait_s
        with self._connection.explaining(self._control):
            while self._failure is None:
                events = self._fetcher.consume(limit, 0)
                if not events:  # with a timeout, `consume` would wait for a full batch
                    first = self._fetcher.poll(max(0.0, deadline - time.monotonic()))
                    if first is None:
                        return []
                    events = [first, *(self._fetcher.consume(limit - 1, 0) if limit > 1 else ())]
                if messages := self._messages(events):
                    self._uncommitted += len(messages)
                    return messages
            failure, self._failure = self._failure, None
            raise KafkaException(failure)

    def commit(self, messages: Sequence[Message]) -> None:
        last = {message.partition: message.offset for message in messages}
        with self._connection.explaining(self._control):
            self._commit({partition: int(offset) + 1 for partition, offset in last.items()})
        self._uncommitted -= len(messages)

    def keep_alive(self) -> None:
        if (now := time.monotonic()) < self._refresh_at:
            return
        with self._connection.explaining(self._control):
            count = self._connection.count_partitions(self._control)
            commits = _checked(self._control.committed(self._at(dict.fromkeys(range(count), 0)), connection.WAIT_S))
            self._check_owner(commits)
            if count > len(self._read):
                self._begin(commits)
            # The marker that ends a transaction has an offset, which other tools would show as lag.
            done = self._done if self._uncommitted else self._read
            if now >= self._renew_at or done != self._done:
                self._commit(dict(done))
                self._renew_at = now + RENEW_S
        self._refresh_at = time.monotonic() + connection.REFRESH_S

    def lag(self) -> int:
        """Kafka tells only offsets. Among those not read yet, the ones of transaction markers, and
        of aborted or compacted messages, count too."""
        with self._connection.explaining(self._control):
            first, end = self._edges(self._read, kafka.OFFSET_BEGINNING), self._edges(self._read, kafka.OFFSET_END)
        return self._uncommitted + sum(max(0, end[p] - max(first[p], read)) for p, read in self._read.items())

    def close(self) -> None:
        # librdkafka waits for an unanswered commit, for as long as its requests take to time out.
        closing = threading.Thread(target=self._opened.close, daemon=True)
        closing.start()
        closing.join(connection.WAIT_S)

    def _messages(self, events: list[Any]) -> list[Message]:
        messages, read, count = [], self._read, len(self._read)
        for event in events:
            error = event.error()
            if error is None:
                partition, offset = event.partition(), event.offset()
                messages.append(Message(event.value(), event.key(), _headers(event), partition, str(offset), "", count))
                read[partition] = offset + 1
            elif error.code() == KafkaError._PARTITION_EOF:
                read[event.partition()] = event.offset()
            else:  # librdkafka would go on behind what it cannot decode
                self._failure = error
                self._fetcher.assign(self._at(read))
                break
        return messages

    def _check_owner(self, commits: list[TopicPartition]) -> None:
        group = self._stream.group
        if len(commits) < len(self._read):
            raise Conflict(self._connection.about("the topic was created again"))
        if self._stream.start == "latest":  # the next consumer would skip to the end
            self._commit(
                {one.partition: self._done[one.partition] for one in commits[: len(self._read)] if one.offset < 0}
            )
        for commit in commits:
            owner = Owner.read(commit.metadata or "")
            if owner is not None and owner.stream != self._owner.stream:
                raise InvalidArgument(self._connection.about(taken_by(owner.stream, group)))
            if commit.partition in self._read and (owner is None or owner.replaces(self._owner)):
                raise Conflict(
                    self._connection.about(f"the offsets of group {group} were lost, or changed by another consumer")
                )

    def _begin(self, commits: list[TopicPartition]) -> None:
        """Start to read the partitions that are new to this consumer."""
        offsets = {commit.partition: commit.offset for commit in commits if commit.partition not in self._read}
        # In a partition that was added later, every message is newer than the stream.
        latest = self._stream.start == "latest" and all(commit.offset < 0 for commit in commits)
        missing = [partition for partition, offset in offsets.items() if offset < 0]
        offsets |= self._edges(missing, kafka.OFFSET_END if latest else kafka.OFFSET_BEGINNING)
        self._commit(offsets)
        self._fetcher.list_topics(self._connection.topic, connection.WAIT_S)  # or it looks only a second later
        self._fetcher.incremental_assign(self._at(offsets))
        self._read |= offsets

    def _edges(self, partitions: Iterable[int], edge: int) -> dict[int, int]:
        asked = self._at(dict.fromkeys(partitions, edge))
        found = _checked(self._control.offsets_for_times(asked, connection.WAIT_S)) if asked else []
        return {one.partition: one.offset for one in found}

    def _commit(self, offsets: dict[int, int]) -> None:
        """Waits for the result itself, since librdkafka's synchronous commit has no timeout."""
        if not offsets:
            return
        deadline = time.monotonic() + connection.WAIT_S
        self._await_commit(deadline)  # an earlier one that has timed out must not arrive last
        commits = [TopicPartition(self._connection.topic, *pair, str(self._owner)) for pair in offsets.items()]
        self._control.commit(offsets=commits, asynchronous=True)
        self._committing = True
        self._await_commit(deadline)
        if self._commit_error is not None:
            raise KafkaException(self._commit_error)
        self._done |= offsets

    def _await_commit(self, deadline: float) -> None:
        while self._committing:
            if time.monotonic() > deadline:
                raise KafkaException(KafkaError(KafkaError._TIMED_OUT, "a commit is not acknowledged"))
            self._control.poll(0.001)  # a callback does not end its wait

    def _note_commit(self, error: KafkaError | None, partitions: list[TopicPartition]) -> None:
        errors = [error, *(partition.error for partition in partitions)]
        self._committing, self._commit_error = False, next((one for one in errors if one is not None), None)

    def _at(self, offsets: dict[int, int]) -> list[TopicPartition]:
        return [TopicPartition(self._connection.topic, *pair) for pair in offsets.items()]


def _checked(partitions: list[TopicPartition]) -> list[TopicPartition]:
    for partition in partitions:
        if partition.error is not None:
            raise KafkaException(partition.error)
    return partitions


def _headers(event: Any) -> Headers:
    try:
        return _call_headers(event) or ()
    except SystemError:  # the library returns all or none
        return [("idunno-headers-dropped", b"a header's name is not UTF-8")]
