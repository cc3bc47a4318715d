# What plugins/connectors/interface/brokers.py asks of a broker.
import pytest

from idunno.base.errors import Conflict, InvalidArgument, Unavailable
from idunno.features.streams.core.brokers import Message
from tests.connectors.brokers.support import persist, take, values

pytestmark = pytest.mark.slow


@pytest.fixture(params=["kafka", "redis"])
def broker(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def url(broker, topic):
    broker.create(topic)
    return broker.url(topic)


def numbered(start, end):
    return [Message(b"[%d]" % number) for number in range(start, end)]


def test_a_successor_begins_with_what_was_not_committed(clients, url):
    clients.write(url, numbered(0, 700))
    first = clients.consumer(url)
    polled = take(first, 500)
    assert (values(polled), persist(first.lag)) == (values(numbered(0, 500)), 700)
    persist(first.commit, polled[:100])
    assert persist(first.lag) == 600
    second = clients.consumer(url, 2)  # the first was killed: it has not closed
    rest = take(second, 600)
    assert values(rest) == values(numbered(100, 700))
    persist(second.commit, rest)
    assert (persist(second.lag), persist(second.poll, 10, 0.01)) == (0, [])
    clients.write(url, numbered(700, 701))
    with pytest.raises(Conflict):
        take(first, 300)
    with pytest.raises(InvalidArgument, match="group g belongs to the stream s"):
        clients.consumer(url, name="other")
    assert values(take(clients.consumer(url, 3), 1)) == [b"[700]"]
    assert values(take(clients.consumer(url, name="other", group="h"), 1)) == [b"[0]"]


def test_latest_is_the_end_when_the_first_consumer_opened(clients, url):
    producer = clients.producer(url)
    producer.send(numbered(0, 3))
    persist(producer.flush)
    clients.consumer(url, start="latest").close()
    producer.send(numbered(3, 5))
    persist(producer.flush)
    consumer = clients.consumer(url, 2, start="latest")
    assert (persist(consumer.lag), values(take(consumer, 2))) == (2, [b"[3]", b"[4]"])


def test_an_outage_loses_and_repeats_nothing(clients, broker, url):
    producer, consumer = clients.producer(url), clients.consumer(url)
    producer.send(numbered(0, 5))
    persist(producer.flush)
    polled = take(consumer, 3)
    broker.stop()
    producer.send(numbered(5, 10))
    try:
        for call in (producer.flush, lambda: consumer.commit(polled), lambda: consumer.poll(5, 0)):
            with pytest.raises(Unavailable, match=r"at 127.0.0.1:\d+: the \w+ (cannot be reached|does not respond)"):
                call()
    finally:
        broker.start()
    assert persist(producer.flush) == {}
    persist(consumer.commit, polled)
    assert (values(take(consumer, 7)), persist(consumer.lag)) == (values(numbered(3, 10)), 7)


def test_messages_pass_from_kafka_to_redis_and_back_unchanged(clients, kafka, redis, topic):
    headers = [("a", b"1"), ("a", b"\xff"), ("none", None), ("empty", b""), ("value", b"v"), ("schön", b"")]
    sent = [Message(value, key, headers) for value in (b"{}", b"", None, b"\0\xff", b"7") for key in (None, b"", b"k")]
    kafka.create(topic)
    kafka.create(f"{topic}.back")
    kafka.write(topic, sent)
    clients.write(redis.url(topic), take(clients.consumer(kafka.url(topic)), 15))
    clients.write(kafka.url(f"{topic}.back"), take(clients.consumer(redis.url(topic)), 15))
    found = kafka.read(f"{topic}.back", 15)
    assert [Message(one.value, one.key, one.headers) for one in found] == sent
