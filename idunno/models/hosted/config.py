"""The settings of a model's name, which last through deploys, rollbacks and transfers.

A setting has one value, or several items in a tuple or dict. Its *key* is its flag without the
dashes, and that of an item adds the item's name: `memory`, `env.THRESHOLD`, `network.5432`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import asdict, replace

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.base.times import parse_duration_s
from idunno.models.hosted.access import Access, checked_ports
from idunno.models.hosted.links import LINKS_MAX, links_in, links_setting
from idunno.models.hosted.replication import WorkerCounts
from idunno.models.hosted.sizes import exact_size, size_in
from idunno.models.hosted.stopping import STOP_TIMEOUT_MAX_S
from idunno.models.hosted.variables import COMPOSE_BUILD, COMPOSE_COMMAND, checked_variables
from idunno.models.hosted.volumes import (
    CACHE_SIZE_DEFAULT,
    SIZE_DEFAULT,
    check_caches,
    check_volume,
    normal_folder,
    normal_path,
)

CONFIG_SINCE: Final = 9
"""The state machine version that brought them."""
LASTING_SINCE: Final = 12
"""The state machine version from which a deploy's variables, secrets and ports are settings."""
_LATER: Final = {
    "stop_timeout": (10, "a stop timeout"),
    "links": (10, "a link"),
    "allow_images": (10, "allow-images"),
    "load_timeout": (10, "a load timeout"),
    "request_timeout": (10, "a request timeout"),
    "cache_dirs": (10, "a cache directory"),
    "cache_size": (10, "a cache size"),
    "sleep_after": (11, "sleep-after"),
    "ephemeral": (11, "ephemeral"),
    "no_secondary": (12, "no-secondary"),
}
"""The fields that later versions brought, and what messages call them."""
MEMORY_MIN: Final = 10**7
"""Less than any process needs, so a number without its unit is refused."""
MEMORY_MAX: Final = 10**15
WORKERS_MAX: Final = 10_000
OF_COMPOSE: Final = (COMPOSE_BUILD, COMPOSE_COMMAND)
"""The secrets that belong to a version's start, and never to its name."""
HOSTS_MAX: Final = 20
TIMEOUT_MAX_S: Final = 3_600.0
"""For a load or a call, as in model.toml."""
SLEEP_AFTER_MAX_S: Final = 30 * 86_400.0
_HOST_LABEL: Final = re.compile(r"[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9])?")
_HEALTH_PATH: Final = re.compile(r'/[!"$-~]{0,499}')


class ModelConfig(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The settings of a name. A field with its default is not set."""

    env: dict[str, str] = {}  # environment variables
    secrets: tuple[str, ...] = ()  # the names of secret ones
    network: tuple[int, ...] = ()  # the TCP ports to which its code may connect
    memory: int = 0  # the limit of each process, in bytes
    workers: int = 0
    min_workers: int = 0
    max_workers: int = 0
    health: str = ""  # a path of the web app, which the worker calls in each process
    hosts: tuple[str, ...] = ()  # the host names of the web app, in lower case and without a port
    public: bool = False  # requests for these hosts and NAME.DOMAIN need no key
    keep_logs: bool = False  # its log is written to the workers' disks
    volumes: tuple[str, ...] = ()  # the folders and files that outlast its processes and versions
    volume_size: int = 0  # the limit of all its kept files, in bytes
    stop_timeout: int = 0  # the seconds between the signal to stop and a kill
    links: dict[str, str] = {}  # "TARGET:PORT" for each host name in its container
    allow_images: bool = False  # its owners' images may run on nodes with `containers = "admins"`
    load_timeout: int = 0  # the seconds that a process may take to start
    request_timeout: int = 0  # the seconds that one call may take
    cache_dirs: tuple[str, ...] = ()  # the folders of its containers that each worker keeps
    cache_size: int = 0  # their limit together on one worker, in bytes
    sleep_after: int = 0  # the idle seconds after which its processes end, until the next request
    ephemeral: bool = False  # it keeps no files outside the paths in `volumes`
    no_secondary: bool = False  # its volume is a plain folder, of which no other node gets each change

    def __bool__(self) -> bool:
        return self != NO_CONFIG

    @property
    def counts(self) -> WorkerCounts:
        return WorkerCounts(self.workers, self.min_workers, self.max_workers)

    @property
    def volume_limit(self) -> int:
        """`volume_size`, or its default."""
        return self.volume_size or SIZE_DEFAULT

    @property
    def cache_limit(self) -> int:
        """`cache_size`, or its default."""
        return self.cache_size or CACHE_SIZE_DEFAULT

    @property
    def for_containers(self) -> ModelConfig:
        """The settings that only a container uses."""
        return ModelConfig(links=self.links, cache_dirs=self.cache_dirs, cache_size=self.cache_size)

    @property
    def has_access(self) -> bool:
        """Whether it has secrets, ports or links."""
        return bool(self.secrets or self.network or self.links)

    @property
    def targets(self) -> list[str]:
        """The deployments that its links call."""
        return sorted({link.target for link in links_in(self.links)})

    @property
    def for_code(self) -> ModelConfig:
        """The settings that change what a model's code does."""
        return ModelConfig(env=self.env, secrets=self.secrets, network=self.network, links=self.links)


NO_CONFIG: Final = ModelConfig()
_SINGULARS: Final = {
    "secrets": "secret",
    "hosts": "host",
    "volumes": "volume",
    "links": "link",
    "cache_dirs": "cache-dir",
}
SIZES: Final = {"memory": "memory limit", "volume_size": "size of a volume", "cache_size": "size of a cache"}
"""The fields that count bytes, and what messages call them."""
TIMEOUTS_MAX_S: Final = {
    "stop_timeout": STOP_TIMEOUT_MAX_S,
    "load_timeout": TIMEOUT_MAX_S,
    "request_timeout": TIMEOUT_MAX_S,
    "sleep_after": SLEEP_AFTER_MAX_S,
}
"""The fields that count seconds, and their limits."""

KEYS: Final = {field: _SINGULARS.get(field, field.replace("_", "-")) for field in ModelConfig.__struct_fields__}
"""The key of each field."""


def entries(config: ModelConfig) -> dict[str, str]:
    """The value of each key that is set, for display; "" if the key says it all."""
    found: dict[str, str] = {}
    for field, value in asdict(config).items():
        key = KEYS[field]
        if isinstance(value, dict):
            found |= {f"{key}.{name}": text for name, text in value.items()}
        elif isinstance(value, tuple):
            found |= {f"{key}.{item}": "" for item in value}
        elif value is True:
            found[key] = ""
        elif value:
            found[key] = exact_size(value) if field in SIZES else str(value)
    return found


def uses_volume(config: ModelConfig, *, keeps: bool) -> bool:
    """Whether a name with these settings has a volume. `keeps`: as in VolumeRecord."""
    return bool(config.volumes) or (keeps and not config.ephemeral)


def keeps_files(config: ModelConfig) -> bool:
    """Whether a version may find files that an earlier one has written."""
    return bool(config.cache_dirs or config.volumes)


def changed(
    config: ModelConfig, given: ModelConfig, unset: Iterable[str] = (), *, has_domain: bool = False
) -> ModelConfig:
    """The settings without the keys in `unset`, and then with those that are `given`. Items are
    added to the present ones. Raises InvalidArgument."""
    had_hosts = bool(config.hosts)
    # A variable may become a secret, or the reverse.
    replaced = [*(f"env.{name}" for name in given.secrets), *(f"secret.{name}" for name in given.env)]
    for key in (*unset, *replaced):
        config = without(config, key)
    if had_hosts and not config.hosts and not given.hosts:  # a later host must not be public by surprise
        config = replace(config, public=False)
    merged = {field: _merged(getattr(config, field), value) for field, value in asdict(given).items()}
    return checked(ModelConfig(**merged), has_domain=has_domain)


def version_needed(given: ModelConfig, unset: Iterable[str] = ()) -> tuple[int, str]:
    """The state machine version that a change needs, and for what."""
    removed = {key.partition(".")[0] for key in unset}
    needs = [need for field, need in _LATER.items() if getattr(given, field) or removed & {field, KEYS[field]}]
    return max(needs, default=(CONFIG_SINCE, "a setting of a name"))


def flags_to_keep(access: Access, config: ModelConfig) -> str:
    """The flags of `idunno config` for those secrets and ports of a version that its name lacks."""
    flags = [f"--secret {name}" for name in access.secret_names if name not in (*config.secrets, *OF_COMPOSE)]
    return " ".join([*flags, *(f"--network {port}" for port in access.ports if port not in config.network)])


def joined(config: ModelConfig, given: ModelConfig) -> ModelConfig:
    """The settings with these variables, secrets and ports. Raises InvalidArgument."""
    return changed(config, given, has_domain=True) if given else config


def lacking_in(config: ModelConfig, own: ModelConfig) -> ModelConfig:
    """The variables, secrets and ports of `own` that `config` does not name."""
    names = {*config.env, *config.secrets}
    return ModelConfig(
        env={name: value for name, value in own.env.items() if name not in names},
        secrets=tuple(name for name in own.secrets if name not in names),
        network=tuple(port for port in own.network if port not in config.network),
    )


def _merged(old: Any, new: Any) -> Any:
    if isinstance(old, dict):
        return dict(sorted((old | new).items()))
    if isinstance(old, tuple):
        return tuple(sorted({*old, *new}))
    return new or old


def without(config: ModelConfig, key: str) -> ModelConfig:
    """Raises InvalidArgument if no setting has such a key."""
    name, has_item, item = key.partition(".")
    field = next((field for field, its_key in KEYS.items() if name in (field, its_key)), None)
    if field is None:
        raise InvalidArgument(
            f"there is no setting {name[:80]!r}: name one of {', '.join(KEYS.values())}, or an item such as env.NAME"
        )
    value = getattr(config, field)
    if not has_item:
        return replace(config, **{field: getattr(NO_CONFIG, field)})
    if isinstance(value, dict):
        item = normal_host(re.split("[=:]", item)[0]) if field == "links" else item
        return replace(config, **{field: {one: text for one, text in value.items() if one != item}})
    if isinstance(value, tuple):
        item = normal_host(item) if field == "hosts" else item
        item = normal_path(item.rstrip("/")) if field == "volumes" else item
        item = normal_folder(item) if field == "cache_dirs" else item
        return replace(config, **{field: tuple(one for one in value if str(one).removesuffix("/") != item)})
    raise InvalidArgument(f"{KEYS[field]} has only one value: write {KEYS[field]}, not {key[:80]!r}")


def checked(config: ModelConfig, *, has_domain: bool = False) -> ModelConfig:
    """Raises InvalidArgument."""
    checked_variables(dict.fromkeys(config.secrets, "") | config.env)
    if twice := [name for name in config.secrets if name in config.env]:
        raise InvalidArgument(f"{some_of(twice)} is both a variable and a secret: give it once")
    checked_ports(config.network)
    if config.memory and not MEMORY_MIN <= config.memory <= MEMORY_MAX:
        raise InvalidArgument(f"{config.memory:,} bytes are no memory limit: write a size such as 2GB or 512MB")
    for field, most_s in TIMEOUTS_MAX_S.items():
        if not 0 <= (seconds := getattr(config, field)) <= most_s:
            raise InvalidArgument(_bad_duration(field, seconds))
    _check_counts(config.counts)
    if config.sleep_after and config.min_workers:
        raise InvalidArgument(
            "a deployment that sleeps cannot be kept loaded by `--min-workers`: "
            "leave one out, or remove it with `--unset min-workers` or `--unset sleep-after`"
        )
    check_volume(config.volumes, config.volume_size)
    check_caches(config.cache_dirs, config.cache_size, config.volumes)
    if config.volumes and config.counts.ask_for_several:
        raise InvalidArgument(
            "a name with a volume has one process, so it cannot have several workers: "
            "leave their counts out, or remove them, as with `--unset workers`"
        )
    if config.health and not _HEALTH_PATH.fullmatch(config.health):
        raise InvalidArgument(f"{config.health[:80]!r} is no health path: write it as in a URL, such as /health")
    if len(config.hosts) > HOSTS_MAX:
        raise InvalidArgument(f"these are {len(config.hosts)} host names, but the limit is {HOSTS_MAX}")
    for host in config.hosts:
        _check_host(host)
    _check_links(config.links)
    if config.public and not (config.hosts or has_domain):
        raise InvalidArgument(
            "only a host name can be public: run `idunno domain set` first, or add `--host churn.example.com`"
        )
    return config


def _check_counts(counts: WorkerCounts) -> None:
    if min(counts) < 0 or max(counts) > WORKERS_MAX:
        raise InvalidArgument(f"a count of workers must be 1 to {WORKERS_MAX}")
    if 0 < counts.maximum < max(counts):
        raise InvalidArgument(f"{max(counts)} workers and at most {counts.maximum} is impossible: change or unset one")


def _check_links(links: dict[str, str]) -> None:
    if len(links) > LINKS_MAX:
        raise InvalidArgument(f"these are {len(links)} links, but the limit is {LINKS_MAX}")
    for host, value in links.items():
        if links_setting([f"{host}={value}"]) != {host: value} or not _is_host(host):
            raise InvalidArgument(f"{host[:80]!r} is no host name for a link: give it one, as in backend={value[:80]}")


def _is_host(host: str) -> bool:
    labels = host.split(".")
    is_address = re.fullmatch(r"[0-9]+|0x[0-9a-f]*", labels[-1])  # as browsers decide
    return len(host) <= 253 and not is_address and all(map(_HOST_LABEL.fullmatch, labels))


def _check_host(host: str) -> None:
    if not _is_host(host):
        raise InvalidArgument(
            f"{host[:80]!r} is no host name: write one in ASCII, such as churn.example.com, without a scheme or port"
        )
    if host.rpartition(".")[2] == "localhost":
        raise InvalidArgument(f"{host} cannot be assigned: NAME.localhost leads to the app NAME with no setting")


def normal_host(host: str) -> str:
    """A host name in its stored form."""
    return host.strip().lower().removesuffix(".")


def size_bytes(field: str, size: int | str) -> int:
    """A limit that is given in bytes, or with its unit. Raises InvalidArgument."""
    if not isinstance(size, str):
        return size
    if re.fullmatch(r"[1-9][0-9]{0,17}", size):
        return int(size)
    if count := size_in(size):
        return count
    raise InvalidArgument(f"{size[:40]!r} is no {SIZES[field]}: write a size such as 2GB, 512MB or 1.5GiB")


def timeout_seconds(field: str, timeout: int | str) -> int:
    """A timeout that is given in seconds, or with its unit. Raises InvalidArgument."""
    if not isinstance(timeout, str):
        return timeout
    with suppress(ValueError):
        if 1 <= (seconds := parse_duration_s(timeout)) <= TIMEOUTS_MAX_S[field]:
            return round(seconds)
    raise InvalidArgument(f"{_bad_duration(field, timeout[:40])}, as in 90s or 15m")


def _bad_duration(field: str, given: int | str) -> str:
    if field == "sleep_after":
        return f"{given!r} is no time to sleep after: give 1 second to {SLEEP_AFTER_MAX_S / 86_400:g} days"
    return f"{given!r} is no {field.replace('_', ' ')}: give 1 to {TIMEOUTS_MAX_S[field]:g} seconds"
