"""Messages per second of a stream through the ONNX digits model, on one node.

    python -m bench connectors streams [--messages N] [--rounds N] [--only kafka|redis]

Beside it runs a bare loop that consumes, produces and commits the same messages with the same
library and no model. Kafka is librdkafka's mock broker; Redis is a real server.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import confluent_kafka
import numpy as np
import redis

from idunno.features.streams.api import BATCH_MESSAGES_MAX
from idunno.features.streams.core.brokers import Message
from tests.cluster.harness import DIGITS, Cluster, free_ports
from tests.connectors.mock_kafka import MockKafka
from tests.connectors.servers import Server, program

PARTITIONS = 4


def images(count: int) -> list[bytes]:
    """A hundred different ones, so that they compress: the mock keeps 5 MB of a partition."""
    rows = np.random.default_rng(0).integers(0, 17, (100, 64)) / 16
    texts = [json.dumps(row, separators=(",", ":")).encode() for row in rows.tolist()]
    return [texts[at % len(texts)] for at in range(count)]


def rate(written: Callable[[], int], count: int) -> float:
    """After the first tenth, which has the start of the process."""
    marks, deadline = [], time.monotonic() + 300
    for goal in (count // 10, count):
        while (now := written()) < goal:
            assert time.monotonic() < deadline, f"only {now} of {count} outputs"
            time.sleep(0.02)
        marks.append((now, time.perf_counter()))
    return (marks[1][0] - marks[0][0]) / (marks[1][1] - marks[0][1])


def bare_kafka(settings: dict, target: str, count: int) -> None:
    options = {"group.id": target, "enable.auto.commit": False, "fetch.queue.backoff.ms": 20}
    consumer = confluent_kafka.Consumer(settings | options)
    producer = confluent_kafka.Producer(settings | {"enable.idempotence": True})
    consumer.assign([confluent_kafka.TopicPartition("in", p, 0) for p in range(PARTITIONS)])
    while count:
        messages = consumer.consume(min(count, BATCH_MESSAGES_MAX), 1)
        for message in messages:
            producer.produce(target, message.value(), message.key(), message.partition())
        producer.flush()
        if messages:
            consumer.commit(asynchronous=False)
        count -= len(messages)


def bare_redis(port: int, target: str, count: int) -> None:
    client = redis.Redis("127.0.0.1", port, protocol=2)
    client.xgroup_create("in", target, "0")
    while count:
        ((_, entries),) = client.xreadgroup(target, "bare", {"in": ">"}, BATCH_MESSAGES_MAX)
        pipeline = client.pipeline(transaction=False)
        for _, fields in entries:
            pipeline.xadd(target, fields)
        pipeline.xack("in", target, *(entry for entry, _ in entries)).execute()
        count -= len(entries)


def compare(name: str, cluster: Cluster, url: str, counter, bare, bare_setting, count: int, rounds: int) -> None:
    ours, theirs = [], []
    for number in range(rounds):
        target = f"{name}{number}"
        written = counter(target)
        adding = cluster.start("stream", "add", target, "digits", "--from", f"{url}/in", "--to", f"{url}/{target}")
        ours.append(rate(written, count))
        assert adding.wait() == 0, adding.communicate()
        cluster.command("stream", "rm", target)
        assert written() == count
        written = counter(f"bare-{target}")
        loop = multiprocessing.get_context("spawn").Process(target=bare, args=(bare_setting, f"bare-{target}", count))
        loop.start()
        theirs.append(rate(written, count))
        loop.join()
    median, bare_median = statistics.median(ours), statistics.median(theirs)
    spread = f"{min(ours):,.0f} to {max(ours):,.0f}"
    print(f"{name}: {median:,.0f} messages/s ({spread}), bare loop {bare_median:,.0f}: {median / bare_median:.2f}")


def measure_kafka(cluster: Cluster, count: int, rounds: int) -> None:
    with MockKafka() as kafka:
        kafka.create("in", PARTITIONS)
        messages = [Message(value, b"%d" % at, partition=at % PARTITIONS) for at, value in enumerate(images(count))]
        kafka.write("in", messages, **{"compression.type": "zstd", "queue.buffering.max.messages": count})
        watcher = confluent_kafka.Consumer(kafka.settings | {"group.id": "watcher"})

        def counter(topic: str) -> Callable[[], int]:
            kafka.create(topic, PARTITIONS)
            partitions = [confluent_kafka.TopicPartition(topic, p) for p in range(PARTITIONS)]
            return lambda: sum(watcher.get_watermark_offsets(one, 10)[1] for one in partitions)

        compare("kafka", cluster, f"kafka://{kafka.servers}", counter, bare_kafka, kafka.settings, count, rounds)
        watcher.close()


def measure_redis(cluster: Cluster, count: int, rounds: int) -> None:
    port = free_ports(1)
    with tempfile.TemporaryDirectory() as folder:
        command = [program("redis-server"), "--bind", "127.0.0.1", "--port", port, "--save", "", "--dir", folder]
        with Server(command, port, Path(folder, "log")):
            client = redis.Redis("127.0.0.1", port)
            pipeline = client.pipeline(transaction=False)
            for at, value in enumerate(images(count)):
                pipeline.xadd("in", {"key": at, "value": value})
            pipeline.execute()
            url = f"redis://127.0.0.1:{port}"
            compare("redis", cluster, url, lambda name: lambda: client.xlen(name), bare_redis, port, count, rounds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--messages", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", choices=["kafka", "redis"])
    options = parser.parse_args()
    with Cluster(1) as cluster:
        cluster.command("deploy", "digits", str(DIGITS / "digits.onnx"))
        for name, measure in ("kafka", measure_kafka), ("redis", measure_redis):
            if options.only in (None, name):
                measure(cluster, options.messages, options.rounds)


if __name__ == "__main__":
    main()
