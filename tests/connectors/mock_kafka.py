# librdkafka's mock broker, on a loopback port that other processes reach too.
#
#     with MockKafka() as kafka:
#         kafka.create("in", partitions=4)
#         kafka.write("in", [Message(b"1", partition=2)])
#         kafka.read("out", 1), kafka.url("in")
#
# It keeps only the last 5 MB or 100,000 record batches of a partition. A producer creates a missing
# topic, with four partitions.
from __future__ import annotations

import ctypes
import time
from pathlib import Path

import confluent_kafka

from idunno.features.streams.core.brokers import Message

PRODUCE, FETCH, OFFSET_COMMIT = 0, 1, 8
"""Kafka's API keys."""
QUIET = {"enable.metrics.push": False, "log_level": 0}


def library():
    """The copy that confluent_kafka has loaded. Only its C interface can make the mock fail."""
    package = Path(confluent_kafka.__file__).parent
    found = ctypes.CDLL(str(next(package.glob("cimpl*.so"))))
    for name in ("conf_new", "new", "mock_cluster_new"):
        getattr(found, f"rd_kafka_{name}").restype = ctypes.c_void_p
    found.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
    return found


class MockKafka:
    def __enter__(self):
        self._c = c = library()
        settings, error = ctypes.c_void_p(c.rd_kafka_conf_new()), ctypes.create_string_buffer(200)
        c.rd_kafka_conf_set(settings, b"log_level", b"0", error, ctypes.c_size_t(200))
        self._owner = ctypes.c_void_p(c.rd_kafka_new(0, settings, error, ctypes.c_size_t(200)))
        self._cluster = ctypes.c_void_p(c.rd_kafka_mock_cluster_new(self._owner, 1))
        self.servers = c.rd_kafka_mock_cluster_bootstraps(self._cluster).decode()
        assert self.servers.startswith("127.0.0.1:")
        self.settings = {"bootstrap.servers": self.servers, **QUIET}
        return self

    def __exit__(self, *error):
        self._c.rd_kafka_mock_cluster_destroy(self._cluster)
        self._c.rd_kafka_destroy(self._owner)

    def call(self, name, *arguments):
        """A function of rdkafka_mock.h."""
        return getattr(self._c, f"rd_kafka_mock_{name}")(self._cluster, *arguments)

    def url(self, topic):
        return f"kafka://{self.servers}/{topic}"

    def create(self, topic, partitions=1):
        assert self.call("topic_create", topic.encode(), partitions, 1) == 0

    def stop(self):
        """Closes the port and all connections. The data stays."""
        self.call("broker_set_down", 1)

    def start(self):
        self.call("broker_set_up", 1)

    def fail(self, api, *codes):
        """The next requests of this kind get these errors; 0 lets one pass."""
        self.call("push_request_errors_array", api, ctypes.c_size_t(len(codes)), (ctypes.c_int * len(codes))(*codes))

    def write(self, topic, messages, **settings):
        producer = confluent_kafka.Producer(self.settings | settings)
        producer.list_topics(topic, timeout=20)
        for message in messages:
            producer.produce(topic, message.value, message.key, message.partition, headers=list(message.headers))
        assert producer.flush(20) == 0

    def read(self, topic, at_least=0, timeout_s=30):
        """All that the topic has, once that is `at_least` messages."""
        options = {
            "group.id": "test",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,
        }
        consumer = confluent_kafka.Consumer(self.settings | options | {"allow.auto.create.topics": True})
        try:
            unread = set(consumer.list_topics(topic, timeout=20).topics[topic].partitions)
            consumer.assign(
                [confluent_kafka.TopicPartition(topic, p, confluent_kafka.OFFSET_BEGINNING) for p in unread]
            )
            found, deadline = [], time.monotonic() + timeout_s
            while unread or len(found) < at_least:
                assert time.monotonic() < deadline, f"{topic} has {len(found)} messages, not {at_least}"
                for it in consumer.consume(10_000, 0.01):
                    if it.error() is None:
                        unread.add(it.partition())
                        found.append(
                            Message(it.value(), it.key(), it.headers() or (), it.partition(), str(it.offset()))
                        )
                    else:
                        unread.discard(it.partition())
            return found
        finally:
            consumer.close()
