import pytest

from idunno.base.errors import InvalidArgument
from idunno.features.streams.core.addresses import Address, dead_letters_of, parse, same_topic


def test_urls_are_read():
    kafka = parse("kafka://A,b:1,[::1]:2/in.put?security.protocol=SASL_SSL&sasl.username=a%40b&profile=eu")
    assert (kafka.servers, kafka.name, kafka.settings["sasl.username"]) == ("a:9092,b:1,[::1]:2", "in.put", "a@b")
    assert kafka.variable("PASSWORD") == "IDUNNO_KAFKA_EU_PASSWORD"
    assert parse("redis://h/a:b") == Address("redis", (("h", 6379),), "a:b", {})
    assert parse("rediss://h:1/2/a%2Fb?maxlen=5") == Address("redis", (("h", 1),), "a/b", {"maxlen": "5"}, 2, True)
    assert parse("redis://h/0/7").name == "7"


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("kafka://me:hunter2@h/t", "IDUNNO_KAFKA_PASSWORD"),
        ("redis://:hunter2/?#@h/t", "IDUNNO_REDIS_PASSWORD"),
        ("kafka://h/t?sasl.password=hunter2", "IDUNNO_KAFKA_PASSWORD"),
        ("redis://h/t?maxlen=1&password=hunter2", "IDUNNO_REDIS_PASSWORD"),
        ("kafka://me:hunter2/t", "host or port"),
        ("kafka://h/t?hunter2", "only the settings"),
        ("kafka://h/t?acks=0", "only the settings"),
        ("kafka://h/t?sasl.mechanism=hunter2", "SCRAM"),
        ("amqp://me:hunter2@h/t", "must be kafka://"),
        ("topic", "must be kafka://"),
        ("kafka:///t", "host or port"),
        ("kafka://h:65536/t", "host or port"),
        ("kafka://h", "must end with a topic"),
        ("kafka://h/^a.*", "must end with a topic"),
        ("kafka://h/..", "must end with a topic"),
        ("redis://h/0", "name of a stream"),
        ("redis://h/a/b", "name of a stream"),
        ("redis://h/a%1B", "control character"),
        ("redis://h,i/a", "one host"),
        ("redis://h/a?maxlen=0", "positive"),
        ("redis://h/a?maxlen=1&maxlen=2", "once"),
        ("redis://h/a?cacert=/ca.pem", "rediss://"),
    ],
)
def test_a_bad_url_is_refused_without_being_repeated(url, advice):
    with pytest.raises(InvalidArgument, match=advice) as error:
        parse(url)
    assert "hunter2" not in str(error.value)


def test_dead_letters_are_beside_the_target():
    assert dead_letters_of("kafka://a,b/out?profile=eu") == "kafka://a,b/out.dlq?profile=eu"
    assert dead_letters_of("redis://h/3/out") == "redis://h/3/out.dlq"


def test_one_topic_is_recognised_in_other_spellings():
    assert same_topic("kafka://a,B/t", "kafka://b:9092/t?profile=eu")
    assert same_topic("redis://localhost/t", "redis://127.0.0.1:6379/0/%74")
    for other in ("redis://h/1/t", "redis://h/T", "redis://i/t", "redis://h:1/t", "kafka://h:6379/t"):
        assert not same_topic("redis://h/t", other)
