# librdkafka's settings for one URL, and its errors as reasons that users can act on.
#
# Rule 1: the URL overrides the environment, which overrides the properties file. None of them
#         overrides a setting on which delivery depends.
# Rule 2: every text of librdkafka passes `_clean` before it is logged or raised.
from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer

from idunno.plugins.connectors.common.environment import read_environment, read_file
from idunno.plugins.connectors.interface import Conflict, InvalidArgument, Unavailable
from idunno.plugins.connectors.interface.brokers import parse

log = logging.getLogger("idunno.kafka")

WAIT_S: Final = 3.0
"""For one response. A stream must notice soon that it should stop."""
REFRESH_S: Final = 5.0
"""How soon new partitions, and a broker that fails while the stream is idle, are noticed."""

_DEFAULTS: Final = {"client.id": "idunno", "socket.keepalive.enable": True, "reconnect.backoff.max.ms": 2_000}
_SECRET: Final = re.compile(r"password|passphrase|secret|token|jaas|\.pem$|oauthbearer\.config|user\.info")
_NOT_FOR_STREAMS: Final = re.compile(
    r"transactional\.id|enable\.gapless\.guarantee|group\..*|schema\.registry\..*|basic\.auth\..*"
)
"""A file that is shared with other programs may have these."""
_CAUSES: Final = {
    KafkaError._AUTHENTICATION: "authentication failed; check the user, the password and sasl.mechanism",
    KafkaError._SSL: "TLS failed; check security.protocol and ssl.ca.location",
    KafkaError._RESOLVE: "the broker's name is unknown",
    KafkaError._TRANSPORT: "the broker cannot be reached",
    KafkaError._TIMED_OUT: "the broker does not respond",
    KafkaError._WAIT_COORD: "the group's coordinator cannot be reached",
    KafkaError.UNKNOWN_TOPIC_OR_PART: "the topic does not exist; create it, or correct its name",
    KafkaError.TOPIC_AUTHORIZATION_FAILED: "not authorized to use the topic",
    KafkaError.GROUP_AUTHORIZATION_FAILED: "not authorized to use the consumer group",
    KafkaError.CLUSTER_AUTHORIZATION_FAILED: "not authorized to write as an idempotent producer",
    KafkaError.UNKNOWN_MEMBER_ID: "other consumers are in the group; stop them, or give the stream another group",
}
_SYMPTOMS: Final = (KafkaError._TRANSPORT, KafkaError._TIMED_OUT, KafkaError._WAIT_COORD, KafkaError._UNKNOWN_PARTITION)
"""A call fails with these whatever is wrong with the connection."""
_NO_MECHANISM: Final = (
    "set sasl.mechanism to PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER, in the URL or the properties file "
    "(the default, GSSAPI, is not in this build of librdkafka)"
)


class Connection:
    def __init__(self, url: str) -> None:
        self.address = address = parse(url)
        self.topic = address.name
        found = read_environment(address, {"CONFIG": "KCAT_CONFIG", "USERNAME": None, "PASSWORD": None})
        path = found.pop("CONFIG", None)
        self.settings = _overlay(
            _properties(read_file(path, address.variable("CONFIG"))) if path else {},
            {f"sasl.{name.lower()}": value for name, value in found.items()},
            {name: value for name, value in address.settings.items() if name != "profile"},
        )
        secrets = (value for name, value in self.settings.items() if value and _SECRET.search(name))
        self._secrets = sorted(secrets, key=len, reverse=True)
        self._last_error: KafkaError | None = None

    def open[Handle: (Consumer, Producer)](
        self, kind: Callable[[dict[str, Any]], Handle], defaults: dict[str, Any], fixed: dict[str, Any]
    ) -> Handle:
        own = {"bootstrap.servers": self.address.servers, "enable.metrics.push": False}
        try:
            return kind(
                _overlay(_DEFAULTS, defaults, self.settings, fixed, own, {"logger": self, "error_cb": self._note})
            )
        except (KafkaException, TypeError, ValueError) as error:
            text = error.args[0].str() if isinstance(error, KafkaException) else str(error)
            if "No provider for SASL mechanism" in text:  # it would advise to recompile librdkafka
                text = _NO_MECHANISM
            raise InvalidArgument(
                f"the settings for Kafka at {self.address.servers} cannot work: {self._clean(text)}; "
                "see `idunno docs streams`"
            ) from None

    @contextmanager
    def explaining(self, handle: Consumer | Producer) -> Iterator[None]:
        """Turns KafkaException into the interface's errors. `handle` must have no assignment."""
        try:
            try:
                yield
            finally:
                handle.poll(0)  # delivers librdkafka's log and errors
        except KafkaException as exception:
            error = exception.args[0]
            if error.fatal() or error.code() == KafkaError._FATAL:
                raise Conflict(self.reason(error)) from None
            raise Unavailable(self.reason(self._last_error or error if error.code() in _SYMPTOMS else error)) from None

    def count_partitions(self, handle: Consumer | Producer) -> int:
        """Raises KafkaException."""
        topic = handle.list_topics(self.topic, timeout=WAIT_S).topics[self.topic]
        handle.poll(0)
        self._last_error = None
        if topic.error is not None or not topic.partitions:
            raise KafkaException(topic.error or KafkaError(KafkaError.LEADER_NOT_AVAILABLE))
        return len(topic.partitions)

    def reason(self, error: KafkaError) -> str:
        cause, text = _CAUSES.get(error.code()), self._clean(error.str())
        return self.about(f"{cause} ({text})" if cause else text)

    def about(self, text: str) -> str:
        return f"Kafka topic {self.topic} at {self.address.servers}: {text}"

    def log(self, level: int, form: str, *arguments: object) -> None:
        """librdkafka's logger. Only skipped offsets are a warning: an outage is raised as well, and
        would be logged again with each try."""
        level = level if arguments[0] == "OFFSET" else min(level, logging.INFO)
        log.log(level, "%s", self._clean(form % arguments))

    def _note(self, error: KafkaError) -> None:
        if error.code() != KafkaError._ALL_BROKERS_DOWN:  # it follows the error that says why
            self._last_error = error

    def _clean(self, text: str) -> str:
        for secret in self._secrets:
            text = text.replace(secret, "...")
        return text


def _properties(text: str) -> dict[str, str]:
    found = {}
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if line and not line.startswith("#"):
            setting = re.fullmatch(
                r"([a-z0-9_]+(?:\.[a-z0-9_]+)+|acks|debug|retries|partitioner|\w+_level)\s*=\s*(.*)", line
            )
            if setting is None:
                raise InvalidArgument(
                    f"line {number} of the Kafka properties file must be a librdkafka setting: NAME=VALUE"
                )
            if not _NOT_FOR_STREAMS.fullmatch(setting[1]):
                found[setting[1]] = setting[2]
    return found


def _overlay(*layers: dict[str, Any]) -> dict[str, Any]:
    """librdkafka applies settings in order, so a later layer also wins over an alias."""
    merged: dict[str, Any] = {}
    for layer in layers:
        merged = {name: value for name, value in merged.items() if name not in layer} | layer
    return merged
