import logging
import ssl
import struct
import time
from contextlib import contextmanager

import confluent_kafka
import pytest
from confluent_kafka import KafkaError, TopicPartition

from idunno.base.errors import Conflict, InvalidArgument, Unavailable
from idunno.features.streams.core.brokers import Message
from idunno.plugins.connectors.kafka import connection, reader, writer
from tests.connectors.brokers.support import PASSWORD, make_certificate, persist, proxy, spec, take, values
from tests.connectors.mock_kafka import FETCH, OFFSET_COMMIT, PRODUCE, MockKafka

pytestmark = pytest.mark.slow
API_VERSIONS, SASL_HANDSHAKE, SASL_AUTHENTICATE = 18, 17, 36


def reason(call, *arguments, expected):
    """On a busy machine, the first tries may only time out."""
    deadline = time.monotonic() + 20
    while True:
        with pytest.raises(Unavailable) as error:
            call(*arguments)
        if expected in str(error.value):
            return str(error.value)
        assert time.monotonic() < deadline, error.value


def committed(kafka, topic, replace=None):
    with confluent_kafka.Consumer(kafka.settings | {"group.id": "g", "enable.auto.commit": False}) as other:
        if replace is not None:
            other.commit(offsets=[TopicPartition(topic, 0, replace)], asynchronous=False)
        return other.committed([TopicPartition(topic, 0)], 20)[0].offset


def test_a_refused_batch_is_not_overtaken_and_only_its_culprit_is_refused(clients, kafka, topic):
    kafka.create(topic, 2)
    producer, large = clients.producer(kafka.url(topic)), KafkaError.MSG_SIZE_TOO_LARGE
    sent = [Message(bytes([n]) * 200_000, partition=1 + 2 * n) for n in range(9)]  # four make a batch
    kafka.fail(PRODUCE, large, large, 0, large, large)  # refuses 0-3, 0-1, then 1-2 and 1
    producer.send([*sent[:6], Message(bytes(2_000_000), partition=1), *sent[6:]])
    refused = persist(producer.flush)
    assert sorted(refused) == [1, 6]
    assert "too large" in refused[1]
    kafka.fail(PRODUCE, KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.NOT_ENOUGH_REPLICAS)
    producer.send([Message(b"\x09", partition=1), Message(b"\x0a", partition=1)])
    reason(producer.flush, expected="not authorized to use the topic")
    assert persist(producer.flush) == {}
    assert [(one.partition, one.value[0]) for one in kafka.read(topic, 10)] == [(1, n) for n in range(11) if n != 1]


def test_the_neighbours_of_an_invalid_record_are_written_without_an_outage(clients, kafka, topic, monkeypatch):
    kafka.create(topic)
    producer, invalid = clients.producer(kafka.url(topic)), KafkaError.INVALID_RECORD
    report, other = producer._report, KafkaError(KafkaError._INVALID_DIFFERENT_RECORD)
    # Unlike the mock, a broker names the invalid records.
    monkeypatch.setattr(producer, "_report", lambda at, error, _: report(at, error if at == 0 else other, _))
    monkeypatch.setattr(connection, "WAIT_S", 20)
    kafka.fail(PRODUCE, invalid, invalid)
    producer.send([Message(b"0"), Message(b"1")])
    assert [*producer.flush()] == [0]
    assert values(kafka.read(topic, 1)) == [b"1"]


KEYS = [b"kafka", "schön".encode(), *(b"%d" % 7**power for power in range(40))]


def produce_keyed(kafka, topic, count, partitioner):
    """librdkafka's own producer chooses the partitions. Returns them by key."""
    kafka.create(topic, count)
    sent = [Message(b"%d" % turn, key, partition=-1) for turn in range(2) for key in KEYS]
    kafka.write(topic, sent, partitioner=partitioner)
    return {one.key: one.partition for one in kafka.read(topic, len(sent))}


@pytest.mark.parametrize(
    ("source_count", "source_hash", "count", "setting", "expected_hash"),
    [
        (3, "murmur2", 12, "", "murmur2"),
        (4, "consistent", 3, "", "murmur2"),
        (6, "murmur2", 3, "", "murmur2"),
        (4, "consistent", 4, "", "consistent"),
        (4, "consistent", 4, "partitioner=murmur2_random", "murmur2"),
        (3, "murmur2", 5, "partitioner=consistent_random", "consistent"),
        (3, "murmur2", 5, "topic.partitioner=fnv1a", "fnv1a"),
    ],
)
def test_a_key_lands_in_its_partition_and_in_order(
    clients, kafka, topic, tmp_path, monkeypatch, source_count, source_hash, count, setting, expected_hash
):
    (tmp_path / "kcat.conf").write_text(setting)
    monkeypatch.setenv("KCAT_CONFIG", str(tmp_path / "kcat.conf"))
    produce_keyed(kafka, topic, source_count, source_hash)
    expected = produce_keyed(kafka, f"{topic}.joined", count, expected_hash)
    kafka.create(f"{topic}.out", count)
    clients.write(kafka.url(f"{topic}.out"), take(clients.consumer(kafka.url(topic)), 2 * len(KEYS)))
    found = kafka.read(f"{topic}.out", 2 * len(KEYS))
    for key in KEYS:
        places = [(one.partition, one.value) for one in found if one.key == key]
        assert places == [(expected[key], b"0"), (expected[key], b"1")]


def test_entries_of_redis_are_placed_as_java_places_their_keys(clients, kafka, redis, topic):
    kafka.create(topic, 7)
    clients.write(redis.url(topic), [Message(b"{}", key) for key in (b"kafka", b"giberish123456789", None)])
    clients.write(kafka.url(topic), take(clients.consumer(redis.url(topic)), 3))
    java_hashes = {b"kafka": 1348980580, b"giberish123456789": 257239820, None: 0}
    assert {one.key: one.partition for one in kafka.read(topic, 3)} == {key: n % 7 for key, n in java_hashes.items()}


def test_another_default_group_protocol_does_not_stop_a_stream(clients, kafka, topic, monkeypatch):
    monkeypatch.setitem(reader._DEFAULTS, "group.protocol", "consumer")
    kafka.create(topic)
    assert persist(clients.consumer(kafka.url(topic)).lag) == 0


def test_a_missing_source_is_reported_and_not_created(kafka, topic):
    for _ in range(2):
        reason(reader.Reader, spec(kafka.url(topic)), 1, expected="the topic does not exist")


def test_a_partition_that_is_added_is_read_from_its_start(clients, kafka, topic, monkeypatch):
    kafka.create(topic, 2)
    kafka.write(topic, [Message(b"old"), Message(b"new", partition=1)])
    with monkeypatch.context() as patch:  # the mock cannot add one
        patch.setattr(connection.Connection, "count_partitions", lambda *_: 1)
        consumer = clients.consumer(kafka.url(topic), start="latest")
    assert (values(take(consumer, 1)), persist(consumer.lag)) == ([b"new"], 1)


def test_retention_does_not_make_it_skip_what_is_left(clients, kafka, topic, caplog):
    kafka.create(topic)
    clients.consumer(kafka.url(topic), start="latest").close()
    kafka.write(topic, [Message(bytes([n]) * 900_000) for n in range(8)])
    consumer = clients.consumer(kafka.url(topic), 2, start="latest")
    assert persist(consumer.lag) == 5
    assert [value[0] for value in values(take(consumer, 5))] == [3, 4, 5, 6, 7]
    assert "offset reset" in caplog.text


def test_offsets_are_renewed_and_a_reset_by_a_tool_is_followed(clients, kafka, topic, monkeypatch):
    monkeypatch.setattr(reader, "RENEW_S", 0)
    kafka.create(topic)
    kafka.write(topic, [Message(b"0"), Message(b"1")])
    consumer = clients.consumer(kafka.url(topic))
    take(consumer, 2)
    kafka.fail(OFFSET_COMMIT, KafkaError.UNKNOWN_MEMBER_ID)
    reason(consumer.keep_alive, expected="other consumers are in the group")
    persist(consumer.keep_alive)
    assert committed(kafka, topic) == 0
    committed(kafka, topic, replace=1)
    with pytest.raises(Conflict, match="changed by another consumer"):
        persist(consumer.keep_alive)
    assert values(take(clients.consumer(kafka.url(topic), name="renamed"), 1)) == [b"1"]


def test_a_failed_fetch_is_reported_and_skips_nothing(clients, kafka, topic):
    kafka.create(topic)
    kafka.write(topic, [Message(b"0")])
    kafka.fail(FETCH, KafkaError.TOPIC_AUTHORIZATION_FAILED)
    consumer = clients.consumer(kafka.url(topic))
    reason(consumer.poll, 1, 20, expected="not authorized")
    assert values(take(consumer, 1)) == [b"0"]


def test_the_file_cannot_weaken_delivery(clients, kafka, topic, tmp_path, monkeypatch):
    lines = ["# mine", "", "request.required.acks = 0", "enable.auto.commit=true", "auto.commit.interval.ms=1"]
    lines += ["transactional.id=t", "group.id=x", "metadata.broker.list=127.0.0.1:1", "message.max.bytes=4000000"]
    (tmp_path / "kcat.conf").write_text("\r\n".join(lines))
    monkeypatch.setenv("KCAT_CONFIG", str(tmp_path / "kcat.conf"))
    kafka.create(topic)
    assert clients.write(kafka.url(topic), [Message(bytes(3_000_000))]) == {}
    consumer = clients.consumer(kafka.url(topic))
    take(consumer, 1)
    consumer.close()
    assert committed(kafka, topic) == 0


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        (f"sasl.password=\n{PASSWORD}", "line 2"),
        (f'sasl.jaas.config=Module required password="{PASSWORD}";', "JAAS"),
        (f"sasl.password={PASSWORD}\nsecurity.protocol={PASSWORD}", "security.protocol"),
        (f"sasl.username=me\nsasl.password={PASSWORD}\nsecurity.protocol=SASL_SSL", "set sasl.mechanism to PLAIN"),
        ("partitioner=random", "keep a key's messages in order"),
        (None, "cannot read the file that IDUNNO_KAFKA_CONFIG names"),
    ],
)
def test_bad_settings_are_refused_without_their_secrets(kafka, tmp_path, monkeypatch, text, advice):
    monkeypatch.setenv("IDUNNO_KAFKA_CONFIG", str(tmp_path / PASSWORD))
    if text:
        (tmp_path / PASSWORD).write_text(text)
    with pytest.raises(InvalidArgument, match=advice) as error:
        writer.Writer(kafka.url("t"))
    assert PASSWORD not in str(error.value)
    with pytest.raises(InvalidArgument, match="IDUNNO_KAFKA_EU_PASSWORD"):
        writer.Writer(kafka.url("t?profile=eu"))


def frame(file):
    return file.read(int.from_bytes(file.read(4)))


def forward(request, upstream):
    upstream.sendall(len(request).to_bytes(4) + request)
    with upstream.makefile("rb") as responses:
        return frame(responses)


@contextmanager
def mock_behind(relay):
    """Yields the URL of an empty topic."""
    with MockKafka() as kafka, proxy(int(kafka.servers.split(":")[1]), relay) as port:
        kafka.call("broker_set_host_port", 1, b"127.0.0.1", port)
        kafka.create("t")
        yield f"kafka://127.0.0.1:{port}/t"


def test_a_header_name_that_is_not_text_does_not_stop_the_stream(clients):
    def relay(peer, upstream):
        with peer.makefile("rb") as requests:
            while request := frame(requests):
                response = forward(request, upstream).replace(b"damaged", b"\xff" * 7)
                peer.sendall(len(response).to_bytes(4) + response)

    with mock_behind(relay) as url, clients:
        clients.write(url, [Message(b"", headers=[(name, b"")]) for name in ["good"] * 200 + ["damaged", "good"]])
        names = [message.headers[0][0] for message in take(clients.consumer(url), 202)]
    assert names[199:] == ["good", "idunno-headers-dropped", "good"]


def tls_and_sasl(context):
    """The mock has neither. This relay adds TLS and SASL PLAIN, and repeats a wrong password."""

    def relay(plain, upstream):
        with context.wrap_socket(plain, server_side=True) as peer, peer.makefile("rb") as requests:
            while request := frame(requests):
                api, version, number, name_bytes = struct.unpack_from(">hh4sh", request)
                if api == SASL_HANDSHAKE:
                    response = number + struct.pack(">hih5s", 0, 1, 5, b"PLAIN")
                elif api == SASL_AUTHENTICATE:
                    _, user, password = request[14 + name_bytes :].split(b"\0")
                    code = (
                        0 if (user, password) == (b"me", PASSWORD.encode()) else KafkaError.SASL_AUTHENTICATION_FAILED
                    )
                    response = number + struct.pack(">hh", code, len(password)) + password + bytes(4)
                else:
                    response = forward(request, upstream)
                    if api == API_VERSIONS and version < 3:
                        added = struct.pack(
                            ">i6h", int.from_bytes(response[6:10]) + 2, SASL_HANDSHAKE, 0, 1, SASL_AUTHENTICATE, 0, 0
                        )
                        response = response[:6] + added + response[10:]
                peer.sendall(len(response).to_bytes(4) + response)

    return relay


def test_tls_and_sasl_work_and_their_failures_are_told_apart(clients, tmp_path, monkeypatch, caplog, capfd):
    caplog.set_level(logging.DEBUG)
    certificate, stranger = make_certificate(tmp_path, "broker"), make_certificate(tmp_path, "stranger")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate)
    (tmp_path / "eu").write_text("security.protocol=SASL_SSL\nsasl.mechanisms=PLAIN\nsasl.password=stale\ndebug=all")
    monkeypatch.setenv("IDUNNO_KAFKA_EU_CONFIG", str(tmp_path / "eu"))
    monkeypatch.setenv("IDUNNO_KAFKA_EU_PASSWORD", "wrong horse")
    with mock_behind(tls_and_sasl(context)) as url, clients:
        url += "?profile=eu&sasl.username=me&ssl.ca.location="
        assert "certificate verify failed" in reason(writer.Writer, f"{url}{stranger[0]}", expected="TLS failed")
        url += str(certificate[0])
        assert "horse" not in reason(reader.Reader, spec(url), 1, expected="authentication failed")
        monkeypatch.setenv("IDUNNO_KAFKA_EU_PASSWORD", PASSWORD)
        clients.write(url, [Message(b"0")])
        assert values(take(clients.consumer(url), 1)) == [b"0"]
    assert "SASL" in caplog.text
    assert "horse" not in caplog.text + capfd.readouterr().err


def test_a_topic_that_was_created_again_is_read_from_its_start(clients, kafka, topic):
    kafka.create(topic)
    kafka.write(topic, [Message(b"old")] * 3)
    consumer = clients.consumer(kafka.url(topic), start="latest")
    kafka.call("topic_delete", topic.encode())
    kafka.create(topic)
    kafka.write(topic, [Message(b"new")])
    with pytest.raises(Conflict, match="were lost"):
        persist(consumer.keep_alive)
    consumer.close()
    consumer = clients.consumer(kafka.url(topic), start="latest")
    assert values(take(consumer, 1)) == [b"new"]
