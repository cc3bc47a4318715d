import select
from contextlib import contextmanager

import pytest

from idunno.base.errors import Conflict, InvalidArgument, Unavailable
from idunno.features.streams.core.brokers import Message
from idunno.plugins.connectors.redis import reader, writer
from idunno.plugins.connectors.redis.entries import message_of
from tests.cluster.harness import free_ports
from tests.connectors.brokers.support import PASSWORD, Redis, make_certificate, proxy, spec, take, values

CSV = ("content-type", b"text/csv")


def add(redis, stream, numbers):
    pipeline = redis.client.pipeline()
    for number in numbers:
        pipeline.xadd(stream, {"data": f"[{number}]"})
    return pipeline.execute()


def numbers(messages):
    return [int(message.value[1:-1]) for message in messages]


@pytest.mark.parametrize(
    ("fields", "field", "expected"),
    [
        (b'data {"a":1}', None, Message(b'{"a":1}', None, [])),
        (b"key k value [1]", None, Message(b"[1]", b"k", [])),
        (b"age 41 zip 01067", None, Message(b'"age","zip"\n"41","01067"\n', None, [CSV])),
        (b"key k value 3.5", None, Message(b'"key","value"\n"k","3.5"\n', b"k", [CSV])),
        (b'text [urgent],"a"', None, Message(b'"text"\n"[urgent],""a"""\n', None, [CSV])),
        (b"a 1 header:h x", None, Message(b'"a"\n"1"\n', None, [CSV, ("h", b"x")])),
        (b"id 7 image \xff key k", "image", Message(b"\xff", b"k", [("id", b"7")])),
        (b"id 7 tags [1]", "*", Message(b'"id","tags"\n"7","[1]"\n', None, [CSV])),
    ],
)
def test_fields_become_a_message(fields, field, expected):
    assert message_of("", fields.split(), field) == expected


@pytest.mark.parametrize(
    ("fields", "field", "fault"),
    [
        (b"id 7 data [1]", None, "field=NAME"),
        (b'id 7 data {"cut', None, "field=NAME"),
        (b"image \xff", None, "not UTF-8"),
        (b"a 1 a 2", None, "two fields"),
        (b"a 1", "b", "no field b"),
    ],
)
def test_an_ambiguous_entry_has_a_fault_and_keeps_its_fields(fields, field, fault):
    message = message_of("1-0", fields.split(), field)
    assert fault in message.fault
    assert [part for name, value in message.headers for part in (name.encode(), value)] == fields.split()


def test_the_pending_entries_of_another_program_come_first_once_it_has_stopped(clients, redis, topic, monkeypatch):
    add(redis, topic, range(6))
    redis.client.xgroup_create(topic, "g", "0")
    for name in "baba":
        redis.client.xreadgroup("g", name, {topic: ">"}, count=1)
    with pytest.raises(Unavailable, match="the consumer 'a' has used the group"):
        reader.Reader(spec(redis.url(topic)), 1)
    monkeypatch.setattr(reader, "ABANDONED_S", 0)
    consumer = clients.consumer(redis.url(topic))
    assert numbers(take(consumer, 5)) == [0, 1, 2, 3, 4]
    redis.client.xreadgroup("g", "a", {topic: ">"})
    with pytest.raises(Conflict, match="another consumer reads"):
        consumer.poll(1, 0)


def test_deleted_entries_leave_a_fault_if_pending_and_no_lag(clients, redis, topic):
    ids = add(redis, topic, range(1000))
    take(clients.consumer(redis.url(topic)), 2)
    redis.client.xdel(topic, ids[0], ids[500])  # Redis 7 now knows the lag no better than Redis 6
    consumer = clients.consumer(redis.url(topic), 2)
    gone, *rest = polled = take(consumer, 300)
    assert ("deleted or trimmed" in gone.fault, numbers(rest)) == (True, [*range(1, 300)])
    for left in (999, 849, 699):
        assert max(consumer.lag() for _ in range(5)) == left
        consumer.commit(polled[:150])
        del polled[:150]
    redis.client.xtrim(topic, 10, approximate=False)
    assert consumer.lag() == 10


def test_a_poll_is_bounded_by_size(clients, redis, topic, monkeypatch):
    monkeypatch.setattr(reader, "BATCH_BYTES", 10_000)
    clients.write(redis.url(topic), [Message(bytes(1000), headers=[("h", b"")])] * 100)
    assert 5 < len(clients.consumer(redis.url(topic)).poll(100, 0)) < 15


@contextmanager
def losing_replies(redis, command, times):
    """A proxy that closes the connection instead of passing on the end of a reply to `command`."""
    left = [times]

    def relay(peer, upstream):
        doomed = False
        while True:
            source = select.select([peer, upstream], [], [])[0][0]
            if not (data := source.recv(1 << 20)):
                return
            doomed = doomed or (source is peer and left[0] > 0 and command in data)
            if doomed and source is upstream:
                left[0] -= 1
                return
            (upstream if source is peer else peer).sendall(data)

    with proxy(redis.port, relay) as port:
        yield f"redis://127.0.0.1:{port}/"
    assert left[0] < times


def test_a_lost_reply_neither_repeats_nor_loses_an_entry(clients, redis, topic):
    with losing_replies(redis, b"XADD", 5) as url:
        clients.write(url + topic, [Message(b"[%d]" % number) for number in range(9)])
    assert redis.client.xlen(topic) == 9
    with losing_replies(redis, b"\n>\r", 2) as url:
        assert numbers(take(clients.consumer(url + topic), 9)) == [*range(9)]


def test_a_write_waits_for_the_server_with_a_reason(clients, redis, topic):
    producer, run = clients.producer(redis.url(f"{topic}?maxlen=100&field=out")), redis.client.execute_command
    for cause, cure, text in [
        ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0", "out of memory"),
        (f"REPLICAOF 127.0.0.1 {redis.port}", "REPLICAOF NO ONE", "read-only replica"),
        (f"SET {topic} x", f"DEL {topic}", "not a stream"),
    ]:
        run("DEL", topic)
        run(*cause.split())
        producer.send([Message(b"1")])
        with pytest.raises(Unavailable, match=text):
            producer.flush()
        run(*cure.split())
        producer.flush()
        assert [fields for _, fields in redis.client.xrange(topic)] == [{b"out": b"1"}]
    redis.client.client_kill_filter(_type="normal", skipme=True)  # as after the server's idle timeout
    producer.send([Message(b"1")] * 1000)
    producer.flush()
    assert 100 <= redis.client.xlen(topic) <= 200


def test_after_a_restart_without_data_the_new_entries_are_read(clients, tmp_path):
    with Redis(tmp_path, durable=False) as redis:
        add(redis, "in", [0])
        consumer = clients.consumer(redis.url("in"), start="latest")
        redis.kill()
        redis.start()
        add(redis, "in", [1])
        with pytest.raises(Conflict, match="lost its data"):
            consumer.poll(1, 0)
        assert numbers(take(clients.consumer(redis.url("in"), start="latest"), 1)) == [1]


def test_passwords_and_tls_work_and_their_failures_are_told_apart(clients, tmp_path, monkeypatch):
    (certificate, key), (stranger, _) = make_certificate(tmp_path, "server"), make_certificate(tmp_path, "stranger")
    port = free_ports(1)
    tls = ["--tls-port", port, "--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", certificate]
    user = ["--user", "me", "on", ">horse", "~t*", "+@stream", "+@transaction", "+get", "+set", "+exists", "+select"]

    def refused(url, text):
        with pytest.raises((Unavailable, InvalidArgument), match=text) as error:
            writer.Writer(url)
        assert "horse" not in str(error.value)

    with Redis(tmp_path, "--requirepass", PASSWORD, *tls, *user) as redis:
        refused(redis.url("t"), "authentication failed")
        refused(redis.url("t?username=me"), "IDUNNO_REDIS_PASSWORD")
        monkeypatch.setenv("REDISCLI_AUTH", "wrong horse")
        refused(redis.url("t"), "authentication failed")
        monkeypatch.setenv("REDISCLI_AUTH", PASSWORD)
        clients.write(redis.url("2/t"), [Message(b"[0]")])
        (tmp_path / "password").write_text("horse\n")
        for name, value in {"PASSWORD_FILE": tmp_path / "password", "CERT": certificate, "KEY": key}.items():
            monkeypatch.setenv(f"IDUNNO_REDIS_EU_{name}", str(value))
        url = f"rediss://127.0.0.1:{port}/2/t?profile=eu&username=me&cacert="
        refused(f"{url}{stranger}", "TLS failed.*certificate verify failed")
        url += str(certificate)
        refused(url.replace("127.0.0.1", "localhost"), "TLS failed.*mismatch")
        refused(url.replace("/t?", "/other?"), "not authorized")
        clients.write(url, [Message(b"[1]")])
        consumer = clients.consumer(url)
        consumer.commit(polled := take(consumer, 2))
        assert (values(polled), consumer.lag(), consumer.poll(1, 0.01)) == ([b"[0]", b"[1]"], 0, [])
