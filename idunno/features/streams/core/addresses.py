# The URLs of topics: kafka://HOST[:PORT][,HOST...]/TOPIC and redis[s]://HOST[:PORT][/DB]/STREAM.
#
# Rule 1: a URL that `parse` accepts holds no secret, so it may be stored and shown.
# Rule 2: an error repeats no part of a URL, since any part may be a misplaced password.
from __future__ import annotations

import re
from typing import Final, Literal, NamedTuple
from urllib.parse import unquote

from idunno.base.errors import InvalidArgument

URL_CHARS_MAX: Final = 800
"""A stream's three URLs are stored in one small file."""

_URL: Final = re.compile(r"(?P<scheme>[A-Za-z]+)://(?P<hosts>[^/?]*)/?(?P<path>[^?]*)(?:\?(?P<query>.*))?")
_HOST: Final = re.compile(r"(?:(?P<name>[\w.-]+)|\[(?P<ipv6>[0-9a-f:.]+)\])(?::(?P<port>[0-9]{1,5}))?", re.ASCII)
_SECRET: Final = re.compile(r"(?i)@|[?&][^=&]*(pass|pwd|secret|token|key|auth|jaas|credential)[^=&]*=")
_THIS_MACHINE: Final = ("localhost", "127.0.0.1", "::1")
_PROFILE: Final = (r"[A-Za-z][A-Za-z0-9_]*", "a name of letters, digits and _")
_FILE: Final = (r"/.+", "an absolute path on the nodes")
_NAME: Final = (r".+", "a name")


class _Rules(NamedTuple):
    broker: Literal["kafka", "redis"]
    form: str
    port: int
    path: str
    path_in_words: str
    settings: dict[str, tuple[str, str]]
    """By name: the pattern of the value, and the same in words."""


_KAFKA: Final = _Rules(
    "kafka",
    "kafka://HOST[:PORT][,HOST...]/TOPIC",
    9092,
    r"(?P<name>(?!\.\.?$)[A-Za-z0-9._-]{1,249})",
    "a topic of at most 249 letters, digits, dots, _ and -",
    {
        "profile": _PROFILE,
        "security.protocol": (r"(?i)(sasl_)?(plaintext|ssl)", "PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL"),
        "sasl.mechanism": (
            r"PLAIN|SCRAM-SHA-(256|512)|OAUTHBEARER",
            "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER",
        ),
        "sasl.username": _NAME,
        "ssl.ca.location": _FILE,
    },
)
_REDIS: Final = _Rules(
    "redis",
    "redis[s]://HOST[:PORT][/DB]/STREAM",
    6379,
    r"(?![0-9]+$)(?:(?P<database>[0-9]{1,5})/)?(?P<name>[^/]+)",  # a number alone is a database
    "the name of a stream (write a / in it as %2F)",
    {
        "profile": _PROFILE,
        "username": _NAME,
        "cacert": _FILE,
        "field": _NAME,
        "maxlen": (r"[1-9][0-9]{0,14}", "a positive number"),
    },
)
_RULES: Final = {"kafka": _KAFKA, "redis": _REDIS, "rediss": _REDIS}


class Address(NamedTuple):
    broker: Literal["kafka", "redis"]
    hosts: tuple[tuple[str, int], ...]
    name: str
    """Of the topic, or the key of the Redis stream."""
    settings: dict[str, str]
    database: int = 0
    tls: bool = False
    """The scheme is rediss. Kafka has a setting instead."""

    @property
    def servers(self) -> str:
        return ",".join(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in self.hosts)

    def variable(self, setting: str) -> str:
        """The name of the nodes' environment variable for a setting, such as PASSWORD."""
        return "_".join(filter(None, ("IDUNNO", self.broker, self.settings.get("profile"), setting))).upper()


def parse(url: str) -> Address:
    """Raises InvalidArgument."""
    found = _URL.fullmatch(url)
    rules = _RULES.get(found["scheme"].lower()) if found else None
    if found is None or rules is None:
        raise InvalidArgument(f"a stream's URL must be {_KAFKA.form} or {_REDIS.form}")
    if _SECRET.search(url):
        raise InvalidArgument(
            "a stream's URL is stored and shown, so it cannot hold a password, another secret or an @: set "
            f"IDUNNO_{rules.broker.upper()}_PASSWORD in the environment of the nodes; see `idunno docs streams`"
        )
    if len(url) > URL_CHARS_MAX or not unquote(url).isprintable() or re.search(r"[ #]", url):
        raise InvalidArgument(
            f"a stream's URL has at most {URL_CHARS_MAX} characters, and no space, # or control character"
        )
    hosts = tuple(_host(host, rules) for host in found["hosts"].lower().split(","))
    if rules is _REDIS and len(hosts) > 1:
        raise InvalidArgument(f"a Redis URL has one host: {rules.form}")
    path = re.fullmatch(rules.path, found["path"])
    if path is None:
        raise InvalidArgument(f"the URL must end with {rules.path_in_words}: {rules.form}")
    settings, tls = _settings(found["query"] or "", rules), found["scheme"].lower() == "rediss"
    if "cacert" in settings and not tls:
        raise InvalidArgument("cacert is for TLS: write rediss:// instead of redis://")
    return Address(
        rules.broker, hosts, unquote(path["name"]), settings, int(path.groupdict().get("database") or 0), tls
    )


def dead_letters_of(target: str) -> str:
    """The default URL for dead letters: TOPIC.dlq beside the target. Raises InvalidArgument."""
    parse(target)
    base, mark, query = target.partition("?")
    parse(url := f"{base}.dlq{mark}{query}")
    return url


def same_topic(one: str, other: str) -> bool:
    """As far as the URLs tell: two host names may still be one broker. Raises InvalidArgument."""
    a, b = parse(one), parse(other)
    return (a.broker, a.database, a.name) == (b.broker, b.database, b.name) and bool(_machines(a) & _machines(b))


def _machines(address: Address) -> set[tuple[str, int]]:
    return {("localhost" if host in _THIS_MACHINE else host.rstrip("."), port) for host, port in address.hosts}


def _host(text: str, rules: _Rules) -> tuple[str, int]:
    found = _HOST.fullmatch(text)
    if found is None or not 0 < (port := int(found["port"] or rules.port)) < 65536:
        raise InvalidArgument(f"the URL's host or port is missing or invalid: {rules.form}")
    return found["name"] or found["ipv6"], port


def _settings(query: str, rules: _Rules) -> dict[str, str]:
    settings: dict[str, str] = {}
    for pair in filter(None, query.split("&")):
        name, _, value = map(unquote, pair.partition("="))
        if name not in rules.settings:
            raise InvalidArgument(
                f"a {rules.broker} URL takes only the settings {', '.join(rules.settings)}; "
                "others belong on the nodes: see `idunno docs streams`"
            )
        pattern, in_words = rules.settings[name]
        if name in settings or not re.fullmatch(pattern, value):
            raise InvalidArgument(f"the URL's {name} must be given once, as {in_words}")
        settings[name] = value
    return settings
