# A pipeline of three models between two topics, whose machine dies three times.
from __future__ import annotations

import json
import math
import os
import signal
import sys
import threading
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

import idunno
from idunno.features.streams.api import BATCH_MESSAGES_MAX
from idunno.features.streams.core.brokers import Message
from tests.cluster.harness import Cluster, until
from tests.connectors.mock_kafka import OFFSET_COMMIT, MockKafka
from tests.support.samples.spark_folders import logistic_pipeline

KILLS, PARTITIONS, BAD_EVERY = 3, 4, 97
NOT_AUTHORIZED = 30
VERDICT = """
def predict(batch: list[dict]):
    return [{"risk": row["probabilities"][1], "call": row["label"] == "leaves"} for row in batch]
"""


def row(number):
    return {"age": 20 + number % 50, "spent": number % 1000 / 10}


def message(number):
    value = b'{"age": 3' if number % BAD_EVERY == 0 else json.dumps(row(number)).encode()
    return Message(value, b"%d" % number, [("trace", b"t%d" % number)], number % PARTITIONS)


def kill_machine(cluster, name):
    """The stream's process dies first, so that it cannot finish its batch."""
    for children in Path(f"/proc/{cluster.pid(name)}/task").glob("*/children"):
        for child in children.read_text().split():
            with suppress(FileNotFoundError):
                if b"streams.main" in Path(f"/proc/{child}/cmdline").read_bytes():
                    os.kill(int(child), signal.SIGKILL)
    cluster.kill(name)


def run(folder, first_model, score, per_write):
    """`first_model` gives a number for each `row`, and `score` does the same for a list of them."""
    (folder / "verdict.py").write_text(VERDICT)
    spark = logistic_pipeline(folder / "spark", {"score": 0.25}, -2.0, ["stays", "leaves"])
    with MockKafka() as kafka, Cluster(3) as cluster, idunno.connect(cluster.directory) as client:
        for name, path in ("first", first_model), ("spark", spark), ("verdict", folder / "verdict.py"):
            client.deploy(name, path, workers=1)
        cluster.command("app", "set", "churn", "first", "spark", "verdict")
        client.predict("churn", row(1))
        for topic in ("in", "out", "out.dlq"):
            kafka.create(topic, PARTITIONS)
        client.add_stream("churn", "churn", source=kafka.url("in"), target=kafka.url("out"))
        sent, done = 0, threading.Event()

        def write():
            nonlocal sent
            while not done.wait(0.1):
                kafka.write("in", map(message, range(sent, sent + per_write)), **{"compression.type": "zstd"})
                sent += per_write

        def working(takeovers):
            (info,) = client.streams()
            return info.node if info.takeovers >= takeovers and info.succeeded else None

        writer = threading.Thread(target=write)
        writer.start()
        try:
            node = until(lambda: working(0), "the first outputs")
            for kill in range(1, KILLS + 1):
                if kill == 1:  # at the worst moment: the outputs are written, and not committed
                    kafka.fail(OFFSET_COMMIT, *[NOT_AUTHORIZED] * 100)
                    until(lambda: "authorized" in client.streams()[0].reason, "a refused commit")
                kill_machine(cluster, killed := node)
                kafka.call("clear_request_errors", OFFSET_COMMIT)
                node = until(lambda kill=kill: working(kill), "a takeover", timeout_s=90)
                assert node != killed
                cluster.up()
        finally:
            done.set()
            writer.join()

        def delivered():
            topics = kafka.read("out"), kafka.read("out.dlq")
            return topics if len({one.key for topic in topics for one in topic}) == sent else None

        outputs, letters = until(delivered, "all messages", timeout_s=90)
        until(lambda: client.streams()[0].lag == 0, "the last commit")
    check(outputs, letters, score([row(number) for number in range(sent)]))
    duplicates = sum(count - 1 for count in Counter(one.key for one in outputs + letters).values())
    sys.stdout.write(f"{sent} messages, {duplicates} duplicates\n")
    assert 0 < duplicates <= KILLS * BATCH_MESSAGES_MAX


def check(outputs, letters, scores):
    assert {int(one.key) for one in letters} == set(range(0, len(scores), BAD_EVERY))
    assert all(b"JSON" in dict(one.headers)["idunno-error"] for one in letters)
    for partition in range(PARTITIONS):
        numbers = dict.fromkeys(int(one.key) for one in outputs if one.partition == partition)
        assert list(numbers) == [number for number in range(partition, len(scores), PARTITIONS) if number % BAD_EVERY]
    for one in outputs:
        number = int(one.key)
        source = b"in/%d/%d" % (number % PARTITIONS, number // PARTITIONS)
        assert one.headers == [("trace", b"t%d" % number), ("idunno-source", source)]
        (verdict,) = json.loads(one.value)["outputs"]
        assert verdict["risk"] == pytest.approx(1 / (1 + math.exp(2.0 - 0.25 * scores[number])), abs=1e-9)
        assert verdict["call"] == (verdict["risk"] > 0.5)
