# The settings of a node, stored in `node.toml` in its data directory.
#
# Rule 1: settings are few. Each has a safe default, a unit in its name and a reason.
# Rule 2: an inconsistent file or an unknown field fails the start, with one line that names the
#         field.
from __future__ import annotations

import re
import tomllib
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Any, Final, NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.base.ids import check_label
from idunno.base.ids import parse_address as parse_address
from idunno.base.text import document_text
from idunno.base.toml_writer import toml_value
from idunno.features.gpus.core.settings import GpuSettings, parse_settings
from idunno.gateway.http.cors import parse_origins
from idunno.gateway.http.proxies import TrustedProxies
from idunno.models.hosted.needs import CONTAINERS_FOR, checked_labels
from idunno.models.hosted.sizes import size_in
from idunno.models.hosted.stopping import VOLUME_STOP_TIMEOUT_S, WORK_S
from idunno.node.system.disk import replace_file
from idunno.plugins.protocols.registry import GRPC, MLFLOW, WEB_APP, check_protocol

HTTP_ADDRESSES_MAX: Final = 64
"""Their sockets go to the gateway in one packet (ipc/packets.py)."""
STOP_S: Final = 10
"""The longest that a stop takes, apart from waiting for load balancers, requests and apps."""
CONFIG_FILE: Final = "node.toml"
_OPTIONAL: Final = frozenset(
    {"labels", "gpus", "gpu_memory", "gpu_software", "cuda_packages", "model_network", "containers"}
    | {"http_trusted_proxies", "serve_domain", "app_stop_s"}
)
"""These are not written with their defaults, so that an operator can append them to the file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    name: str
    """The node's name, unique in the cluster."""
    listen: str
    """The address (HOST:PORT) on which the node listens for other nodes and for clients, over both
    TCP and UDP. HOST may be [a host name](nodes.md#host-names)."""
    advertise: str = ""
    """The address (HOST:PORT) at which other nodes reach this one. Empty means `listen`. Set it
    behind NAT or port mapping."""
    cores: int = 0
    """The number of CPU cores that models may use. 0 means all cores available to the node."""
    slots: int = 0
    """The number of tasks that run concurrently. 0 means enough to fill the cores."""
    threads: int = 0
    """The number of threads per model process. 0 means `cores` / `slots`; if `slots` is also 0, the
    node chooses the number by measurement."""
    zone: str = ""
    """The node's failure domain, such as a room or rack. Voters, a model's workers and copies of a
    block are placed in different zones where possible."""
    labels: str = ""
    """What [models may require](labels-and-gpus.md#unequal-machines) of this node, comma-separated
    or as a list, such as ["ssd", "rack=a"]."""
    scheduler_works: str = "auto"
    """Whether this node also runs tasks while it is the scheduler: "always", "never", or "auto"
    (only in clusters of fewer than five nodes). It always serves a model that fits no other
    node."""
    disk_reserve_bytes: int = 2 * 1024**3
    """The disk space to leave free for other programs. The node refuses new blocks when less than
    this, or less than 5 % of the disk, is free."""
    cache_bytes: int = 4 * 1024**3
    """The size of the disk cache of models and task inputs, in addition to the file store."""
    model_memory: str = ""
    """The memory limit for all loaded models, such as "4 GB". Models that do not fit together are
    loaded in turn. Empty means 60 % of the node's memory; in that case a larger model is still
    tried on its own."""
    gpus: str = ""
    """The [GPUs](labels-and-gpus.md#gpus-experimental) that models may use (experimental): "vulkan"
    or "cuda" for all of that back end, or a list of their ids. Empty means none."""
    gpu_memory: str = ""
    """What models may use of each GPU, such as "8 GB". Vulkan requires it. With CUDA, empty means
    the card's memory."""
    gpu_software: bool = False
    """Whether a software device, which computes on the CPU, counts as a GPU. It is for trials."""
    cuda_packages: str = ""
    """The folder into which `onnxruntime-gpu` is installed. A relative path is relative to the
    node's directory."""
    idle_models: int = 12
    """How many [idle models](../concepts/autoscaling.md#idle-models) that load within 250 ms stay
    loaded. Further ones are unloaded until their next call, unless `warm_runner` is false."""
    sandbox: bool = True
    """Whether models run in a sandbox. If false, models can read whatever the node's user can,
    start programs and use the network, so the node runs only code deployed by admins."""
    model_network: str = "granted"
    """Whether this node runs [models with a network](../reference/network.md#nodes): "granted" (if
    it can hold them to their ports), "off", or "trusted" (if it cannot, those of admins get the
    node's own rights)."""
    containers: str = "admins"
    """Whose [containers](../reference/containers.md#nodes) this node runs, if it has Podman:
    "admins", "all" or "off"."""
    sandbox_disk: str = "4 GB"
    """The disk quota of each model process and each training run."""
    environments_disk: str = "20 GB"
    """The disk limit for the installed Python packages and downloaded interpreters of models.
    Environments that no model on this node uses are evicted first."""
    task_limit_s: int = 300
    """The timeout of one task, in seconds. A model process that exceeds it is killed."""
    warm_runner: bool = True
    """Whether to keep a spare process with the runtime already imported, so that a model starts in
    tens of milliseconds. It uses 60 to 90 MB of memory.
    It also allows a [standby](../concepts/autoscaling.md#the-standby-process) after a deploy."""
    snapshot_entries: int = 50_000
    """The number of Raft log entries after which the node takes a snapshot and compacts the log."""
    voter_silent_s: int = 60
    """The number of seconds after which an unresponsive Raft voter is replaced by another node."""
    repair_link_percent: int = 30
    """The percentage of time (1 to 100) that this node may spend fetching blocks for repair. 100
    means no throttling."""
    scrub_bytes_per_s: int = 10_000_000
    """The rate at which the node reads its own blocks to detect corruption. Each block is read at
    most once a day. 0 disables scrubbing."""
    stopped_wait_s: int = 600
    """The number of seconds that the cluster waits for a cleanly stopped node before it
    re-replicates that node's blocks. The scheduler's value applies."""
    http: str = "127.0.0.1:8000+"
    """The addresses (HOST:PORT) on which the node serves HTTP: up to 64, comma-separated or as a
    list, or "off". A trailing `+` allows the next free port. NAME@HOST:PORT serves another protocol
    there: grpc, boat, clipper, hydro, mlbuffet, mlbuffet2, torchserve, mlflow:MODEL for one
    model, or web:MODEL for one web app, which [can be public](web-apps.md#public-addresses)."""
    http_names: str = ""
    """Further host names and IP addresses at which HTTP clients reach this node, comma-separated or
    as a list. The node's certificate names them, and loopback addresses allow them in the `Host`
    header. Behind a proxy, also set `http_require_keys`."""
    http_origins: str = ""
    """The origins of web pages that may call the HTTP addresses (CORS), comma-separated, such as
    "https://app.example.com". Wildcards are not allowed."""
    http_trusted_proxies: str = "127.0.0.1"
    """The proxies whose `X-Forwarded-For` and `X-Forwarded-Proto` set the client and the scheme
    that a web app sees: IP addresses and networks such as 10.0.0.0/24, comma-separated or as a
    list. Empty means none."""
    http_require_keys: bool | None = None
    """Whether loopback HTTP addresses require a key too, as other addresses do. Set it if a proxy
    or a tunnel forwards to one. Health checks need no key. Unset is like false, but
    [reports callers from other machines](../guides/access.md#run-behind-a-reverse-proxy)."""
    http_certificate: str = ""
    """The path of the PEM certificate for non-loopback HTTP addresses. Empty means one from the
    cluster's CA. A relative path is relative to the node's directory."""
    http_key: str = ""
    """The path of the private key of `http_certificate`. Set both or neither."""
    serve_domain: bool = True
    """Whether this node listens at the ports of [the cluster's domain](domain.md). It never does if
    `http` is "off"."""
    unready_s: int = 0
    """The number of seconds for which a stopping node reports that it is not ready, but still
    serves. Set it to more than a load balancer needs to notice."""
    drain_s: int = 20
    """The most seconds that requests in flight get after that. An idle node does not wait."""
    app_stop_s: int = VOLUME_STOP_TIMEOUT_S
    """The most seconds that an app gets to exit when this node
    [stops](../integrations/load-balancer.md#what-happens-at-a-stop), whatever its `--stop-timeout`.
    It also caps the 60 s that an app's requests get before that."""
    gateway_port: int = 0
    """A separate TCP port, on the host of `listen`, at which other nodes' gateways connect to this
    one. It must be open to all nodes. 0 means that they use the port of `listen`."""
    models: str = ""
    """A directory that the node watches: it deploys the models in it, including those added later.
    A relative path is relative to the node's directory."""
    log_level: str = "info"
    """The lowest level that is logged: "debug", "info", "warning" or "error"."""

    def __post_init__(self) -> None:
        check_label("node", self.name)
        parse_address(self.listen)
        if self.advertise:
            host, _ = parse_address(self.advertise)
            if host in ("0.0.0.0", "::"):
                raise InvalidArgument(
                    f"other nodes cannot reach {self.advertise}: specify this machine's own address "
                    f"(`--advertise HOST:PORT`, or `advertise` in {CONFIG_FILE})"
                )
        elif parse_address(self.listen)[0] in ("0.0.0.0", "::"):
            raise InvalidArgument(
                f"{self.listen} means every address of this machine: specify the one at which other nodes "
                f"reach it (`--advertise HOST:PORT`, or `advertise` in {CONFIG_FILE})"
            )
        for field in ("task_limit_s", "snapshot_entries", "voter_silent_s"):
            if getattr(self, field) < 1:
                raise InvalidArgument(f"{field}={getattr(self, field)} in {CONFIG_FILE} must be at least 1")
        if not 1 <= self.repair_link_percent <= 100:
            raise InvalidArgument(f"repair_link_percent={self.repair_link_percent} in {CONFIG_FILE} must be 1 to 100")
        if not 0 <= self.gateway_port < 65536:
            raise InvalidArgument(f"gateway_port={self.gateway_port} in {CONFIG_FILE} must be 0 to 65535")
        for field, value in asdict(self).items():
            if isinstance(value, int) and value < 0:
                raise InvalidArgument(f"{field}={value} in {CONFIG_FILE} must not be negative")
        if self.model_memory:
            parse_size("model_memory", self.model_memory)
        for field in ("sandbox_disk", "environments_disk"):
            parse_size(field, getattr(self, field))
        if self.scheduler_works not in ("auto", "always", "never"):
            raise InvalidArgument(f"scheduler_works={self.scheduler_works!r} must be auto, always or never")
        if self.containers not in CONTAINERS_FOR:
            raise InvalidArgument(f"containers={self.containers!r} must be admins, all or off")
        if self.model_network not in ("granted", "off", "trusted"):
            raise InvalidArgument(f"model_network={self.model_network!r} must be granted, off or trusted")
        if self.log_level not in ("debug", "info", "warning", "error"):
            raise InvalidArgument(f"log_level={self.log_level!r} must be debug, info, warning or error")
        try:
            checked_labels(self.labels)
        except InvalidArgument as error:
            raise InvalidArgument(f"labels in {CONFIG_FILE}: {error}") from None
        self.gpu_settings()
        http_addresses(self.http)
        parse_origins(self.http_origins)
        TrustedProxies(self.http_trusted_proxies)
        if bool(self.http_certificate) != bool(self.http_key):
            raise InvalidArgument(f"http_certificate and http_key must be set together: {CONFIG_FILE} has only one")

    def gpu_settings(self) -> GpuSettings | None:
        """None: models may use no GPU."""
        size = parse_size("gpu_memory", self.gpu_memory) if self.gpu_memory else 0
        if not self.gpus:
            return None
        return parse_settings(self.gpus, size, allows_software=self.gpu_software, packages=self.cuda_packages)

    @property
    def address(self) -> str:
        return self.advertise or self.listen

    @property
    def app_drain_s(self) -> int:
        """The time that the requests and background work of apps get at a stop."""
        return max(self.drain_s, min(int(WORK_S), self.app_stop_s))

    @property
    def stop_s(self) -> int:
        """The longest that a stop takes."""
        return self.unready_s + self.app_drain_s + self.app_stop_s + STOP_S


class HttpAddress(NamedTuple):
    host: str
    port: int
    or_next: bool
    """Whether to fall back to the next free port."""
    protocol: str = ""
    """The protocol that it serves; "" for idunno's own."""
    public: str = ""
    """The owner whose web app it serves without keys."""
    is_plain: bool = False
    """Whether that app is served without TLS, also to other machines."""

    def __str__(self) -> str:
        """As the setting `http` writes it."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        options = self.public and f" public={self.public}{' plain' * self.is_plain}"
        return f"{self.protocol}{'@' * bool(self.protocol)}{host}:{self.port}{'+' * self.or_next}{options}"


def http_addresses(text: str) -> list[HttpAddress]:
    """Parse the `http` setting. Raises InvalidArgument."""
    if text == "off":
        return []
    found, listed = [], text.split(",")
    if len(listed) > HTTP_ADDRESSES_MAX:
        raise InvalidArgument(
            f"http in {CONFIG_FILE} has {len(listed)} addresses, but the limit is {HTTP_ADDRESSES_MAX}: remove some; "
            "0.0.0.0:PORT covers all addresses of a machine"
        )
    for one in listed:
        first, *options = one.split() if one.strip().startswith(WEB_APP) else [one.strip()]
        name, at, address = first.rpartition("@")
        if name == WEB_APP.removesuffix(":"):
            raise InvalidArgument(f"the address of a web app must name it: write {WEB_APP}MODEL@{address}")
        if name == MLFLOW.removesuffix(":"):
            raise InvalidArgument(f"MLflow's API names no model, so its address must: write {MLFLOW}MODEL@{address}")
        if name.startswith((MLFLOW, WEB_APP)):
            check_label("model", name.partition(":")[2])
        elif at and name != GRPC:
            check_protocol(name)
        host, port = parse_address(address.removesuffix("+"))
        found.append(HttpAddress(host, port, address.endswith("+"), name, *_public(name, options)))
    return found


def _public(protocol: str, options: list[str]) -> tuple[str, bool]:
    """The owner, and whether the address is plain. Raises InvalidArgument."""
    if not options:
        return "", False
    match = re.fullmatch(r"(plain )?public=(\S{1,200})", " ".join(sorted(options)))
    if match is None or not protocol:
        raise InvalidArgument(
            f"{' '.join(options)[:80]!r} cannot follow this address: write `{WEB_APP}MODEL@HOST:PORT public=OWNER` "
            "with the owner that `idunno models` shows, and add `plain` for HTTP without TLS"
        )
    return match[2], bool(match[1])


def parse_size(field: str, text: str) -> int:
    """Parse a size such as "4 GB" or "512 MiB". Raises InvalidArgument, which names the field."""
    size = size_in(text)
    if not size:
        raise InvalidArgument(f'{field}={text[:40]!r} in {CONFIG_FILE} is not a size, such as "4 GB" or "512 MB"')
    return size


def no_node(directory: Path) -> InvalidArgument:
    """The error for a `directory` without a node's files. It suggests what to use instead."""
    nodes = sorted(path.parent.name for path in directory.glob(f"n*/{CONFIG_FILE}"))
    if nodes:
        first = directory / nodes[0]
        return InvalidArgument(
            f"{directory} is not a node's directory, but a cluster of `idunno up`: specify a node's "
            f"directory in it, such as {first}"
        )
    return InvalidArgument(f"{directory} is not a node's directory: create one with `idunno init` or `idunno join`")


def load_config(directory: Path) -> NodeConfig:
    """Read `node.toml`. Raises InvalidArgument, which names the file and the field."""
    path = directory / CONFIG_FILE
    try:
        raw = _parse(document_text(path.read_bytes()))
    except FileNotFoundError:
        raise no_node(directory) from None
    except (tomllib.TOMLDecodeError, UnicodeDecodeError, InvalidArgument) as error:
        raise InvalidArgument(f"{path}: {error}") from None
    known = {field.name: str(field.type).removesuffix(" | None") for field in fields(NodeConfig)}
    for key, value in raw.items():
        if key not in known:
            raise InvalidArgument(f"{path}: unknown field {key!r}; the known fields are {', '.join(known)}")
        if (
            key in ("labels", "gpus", "http", "http_names", "http_trusted_proxies")
            and isinstance(value, list)
            and all(isinstance(one, str) for one in value)
        ):
            raw[key] = value = ", ".join(value) or ("off" if key == "http" else "")
        if type(value).__name__ != known[key]:
            raise InvalidArgument(f"{path}: {key} must be {known[key]}, not {value!r}")
    missing = [name for name in ("name", "listen") if name not in raw]
    if missing:
        raise InvalidArgument(f"{path}: {' and '.join(missing)} must be set")
    for key in ("http_certificate", "http_key", "cuda_packages"):
        if raw.get(key):
            raw[key] = str(directory.absolute() / raw[key])
    return NodeConfig(**raw)


def change_setting(directory: Path, name: str, value: str) -> None:
    """Set one field of a valid `node.toml`, and leave its other lines as they are."""
    path = directory / CONFIG_FILE
    lines = document_text(path.read_bytes()).splitlines()
    first = next((at for at, line in enumerate(lines) if re.match(rf"""\s*["']?{name}["']?\s*=""", line)), len(lines))
    end = next((at for at in range(first + 1, len(lines)) if _is_toml(lines[first:at])), len(lines))
    lines[first:end] = [f"{name} = {toml_value(value)}"]  # a list may have had several lines
    replace_file(str(path), "\n".join([*lines, ""]).encode())


def _is_toml(lines: list[str]) -> bool:
    try:
        tomllib.loads("\n".join(lines))
    except tomllib.TOMLDecodeError:
        return False
    return True


def _parse(text: str) -> dict[str, Any]:
    """A new file has every setting, so a line that is added to it is often the second of its name.
    The parser's error would name neither the setting nor its first line."""
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        first: dict[str, int] = {}
        for number, line in enumerate(text.splitlines(), 1):
            if (found := re.match(r"\s*(\w+)\s*=", line)) and first.setdefault(found[1], number) != number:
                raise InvalidArgument(
                    f"{found[1]} is set twice, in lines {first[found[1]]} and {number}: delete one of them"
                ) from None
        raise


def save_config(directory: Path, config: NodeConfig) -> None:
    unset = {one.name for one in fields(config) if one.name in _OPTIONAL and getattr(config, one.name) == one.default}
    settings = {name: value for name, value in asdict(config).items() if value is not None and name not in unset}
    lines = [f"{name} = {toml_value(value)}\n" for name, value in settings.items()]
    replace_file(str(directory / CONFIG_FILE), "".join(lines).encode())
