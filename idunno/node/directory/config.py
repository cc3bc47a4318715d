# The settings of one node, in `node.toml` of its data directory.
#
# Rule 1: there are few settings, each with a safe default, a unit in its name and a reason.
# Rule 2: if the file contradicts itself or has an unknown field, the start fails, with one line
#         that names the field.
from __future__ import annotations

import re
import tomllib
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Any, Final, NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.base.ids import check_label
from idunno.gateway.control.messages import GRPC
from idunno.gateway.protocols.registry import check_protocol
from idunno.node.system.disk import replace_file

HTTP_ADDRESSES_MAX: Final = 64
"""Their sockets go to the gateway in one packet (ipc/packets.py)."""
CONFIG_FILE: Final = "node.toml"
SIZES: Final = {"MB": 10**6, "GB": 10**9, "TB": 10**12, "MiB": 2**20, "GiB": 2**30, "TiB": 2**40}


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    name: str
    listen: str
    """HOST:PORT, for both TCP and UDP."""
    advertise: str = ""
    """HOST:PORT at which others reach the node; "" means `listen`. Set it behind NAT or port
    mapping."""
    cores: int = 0
    """How many models may use. 0: all that the node may use."""
    slots: int = 0
    """The number of tasks that run at once. 0: as many as fill the cores."""
    threads: int = 0
    """Of each process of a model. 0: cores / slots; or, if slots is 0 too, as many as are measured
    to pay."""
    zone: str = ""
    """The room or rack of the node, whose machines may fail together. Copies go to different zones
    first."""
    scheduler_works: str = "auto"
    """auto: the scheduler works too in clusters of fewer than five nodes | always | never"""
    disk_reserve_bytes: int = 2 * 1024**3
    """The node refuses blocks below this much free space (and below 5 %), because the machine's own
    programs need some."""
    cache_bytes: int = 4 * 1024**3
    """The space for local copies of models and inputs for running tasks, in addition to SDFS."""
    model_memory: str = ""
    """The memory for loaded models, as in "4 GB". Models that do not fit beside others take turns.
    "": 60 % of what the node may use; then a model that needs more is still tried alone."""
    sandbox: bool = True
    """false: models may read what this node's user can, start programs, and use the network. Then
    only the code of admins runs here."""
    sandbox_disk: str = "4 GB"
    """What one process of a model, or one training, may write to the disk."""
    environments_disk: str = "20 GB"
    """The space for the installed packages of models. Those that no model here needs go first."""
    task_limit_s: int = 300
    """A model that takes longer than this for one task is killed."""
    warm_runner: bool = True
    """Keep one process with the runtime imported, so that a model starts in tens of milliseconds.
    Costs 60 to 90 MB."""
    snapshot_entries: int = 50_000
    """After this many log entries, the next snapshot is taken and the log is cut."""
    voter_silent_s: int = 60
    """A voter that has been silent for this long is replaced by another node."""
    repair_link_percent: int = 30
    """How much of its time this node spends on taking copies that repair orders. 100: as fast as it
    can."""
    scrub_bytes_per_s: int = 10_000_000
    """How fast the node reads its own blocks to find damaged ones. It reads each at most once a
    day. 0: never."""
    stopped_wait_s: int = 600
    """How long the cluster waits for a node that announced its stop, before it makes that node's
    copies elsewhere. The value on the scheduler counts."""
    http: str = "127.0.0.1:8000+"
    """Where this node answers over HTTP: HOST:PORT, up to 64 of them, or "off". With a + after it,
    the port may be the next free one. NAME@HOST:PORT answers as the system NAME does."""
    http_names: str = ""
    """Names by which programs on this machine may ask for it, besides localhost: "a.example, b"."""
    http_certificate: str = ""
    """The path of a PEM file for addresses that other machines reach; "": the node's own. A
    relative path begins at the node's directory."""
    http_key: str = ""
    """The path of the certificate's private key."""
    gateway_port: int = 0
    """The TCP port at which the gateways of other nodes ask this one, at the host of `listen`. 0:
    any free one. Where it is blocked, requests take the slower way through the nodes."""
    models: str = ""
    """A folder whose models this node deploys, also those that are copied there later. A relative
    path begins at the node's directory."""
    log_level: str = "info"

    def __post_init__(self) -> None:
        check_label("node", self.name)
        parse_address(self.listen)
        if self.advertise:
            host, _ = parse_address(self.advertise)
            if host in ("0.0.0.0", "::"):
                raise InvalidArgument(
                    f"other nodes cannot reach {self.advertise}: give this machine's own address "
                    f"(`--advertise HOST:PORT`, or `advertise` in {CONFIG_FILE})"
                )
        elif parse_address(self.listen)[0] in ("0.0.0.0", "::"):
            raise InvalidArgument(
                f"{self.listen} means every address of this machine: say at which one others "
                f"reach it (`--advertise HOST:PORT`, or `advertise` in {CONFIG_FILE})"
            )
        for field in ("task_limit_s", "snapshot_entries", "voter_silent_s"):
            if getattr(self, field) < 1:
                raise InvalidArgument(f"{field}={getattr(self, field)} in {CONFIG_FILE} must be at least 1")
        if not 1 <= self.repair_link_percent <= 100:
            raise InvalidArgument(f"repair_link_percent={self.repair_link_percent} in {CONFIG_FILE} must be 1 to 100")
        for field in (
            "disk_reserve_bytes",
            "cache_bytes",
            "cores",
            "slots",
            "threads",
            "scrub_bytes_per_s",
            "stopped_wait_s",
        ):
            if getattr(self, field) < 0:
                raise InvalidArgument(f"{field}={getattr(self, field)} in {CONFIG_FILE} must not be negative")
        if self.model_memory:
            parse_size("model_memory", self.model_memory)
        for field in ("sandbox_disk", "environments_disk"):
            parse_size(field, getattr(self, field))
        if self.scheduler_works not in ("auto", "always", "never"):
            raise InvalidArgument(f"scheduler_works={self.scheduler_works!r} must be auto, always or never")
        if self.log_level not in ("debug", "info", "warning", "error"):
            raise InvalidArgument(f"log_level={self.log_level!r} must be debug, info, warning or error")
        if not 0 <= self.gateway_port < 65536:
            raise InvalidArgument(f"gateway_port={self.gateway_port} in {CONFIG_FILE} must be 0 to 65535")
        http_addresses(self.http)
        if bool(self.http_certificate) != bool(self.http_key):
            raise InvalidArgument(f"http_certificate and http_key belong together: {CONFIG_FILE} has only one")

    @property
    def address(self) -> str:
        return self.advertise or self.listen


class HttpAddress(NamedTuple):
    host: str
    port: int
    or_next: bool
    """Whether the next free port will do."""
    dialect: str = ""
    """The system as which it answers; "": idunno itself."""


def parse_address(text: str) -> tuple[str, int]:
    """(host, port) of "HOST:PORT" or "[V6]:PORT". Raises InvalidArgument."""
    match = re.fullmatch(r"(?:\[([0-9a-fA-F:.]+)\]|([A-Za-z0-9._-]+)):([0-9]{1,5})", text)
    if match is None or not 1 <= int(match[3]) <= 65535:
        raise InvalidArgument(f"{text[:80]!r} is not an address: write HOST:PORT, for example 192.168.1.10:7400")
    return match[1] or match[2], int(match[3])


def http_addresses(text: str) -> list[HttpAddress]:
    """Where to listen. Raises InvalidArgument."""
    if text == "off":
        return []
    found, listed = [], text.split(",")
    if len(listed) > HTTP_ADDRESSES_MAX:
        raise InvalidArgument(
            f"http in {CONFIG_FILE} has {len(listed)} addresses, and may have {HTTP_ADDRESSES_MAX}: remove some; "
            "0.0.0.0:PORT stands for all of a machine's"
        )
    for one in listed:
        name, at, address = one.strip().rpartition("@")
        if at and name != GRPC:
            check_protocol(name)
        host, port = parse_address(address.removesuffix("+"))
        found.append(HttpAddress(host, port, address.endswith("+"), name))
    return found


def parse_size(field: str, text: str) -> int:
    """The bytes of a size as in "4 GB" or "512 MiB". Raises InvalidArgument, which names the
    field."""
    match = re.fullmatch(r"([0-9]{1,6}(?:\.[0-9]{1,3})?) ?([MGT]i?B)", text)
    size = int(float(match[1]) * SIZES[match[2]]) if match is not None else 0
    if not size:
        raise InvalidArgument(f'{field}={text[:40]!r} in {CONFIG_FILE} is no size: write it as in "4 GB" or "512 MB"')
    return size


def no_node(directory: Path) -> InvalidArgument:
    """The error for a `directory` without a node's files. It says what to give instead."""
    nodes = sorted(path.parent.name for path in directory.glob(f"n*/{CONFIG_FILE}"))
    if nodes:
        first = directory / nodes[0]
        return InvalidArgument(
            f"{directory} is not a node's directory, but one of `idunno up`: give a node's "
            f"directory in it, such as {first}"
        )
    return InvalidArgument(f"{directory} is not a node's directory: make one with `idunno init` or `idunno join`")


def load_config(directory: Path) -> NodeConfig:
    """Read `node.toml`. Raises InvalidArgument, which names the file and the field."""
    path = directory / CONFIG_FILE
    try:
        raw: dict[str, Any] = tomllib.loads(path.read_text(encoding="utf-8"))
    except FileNotFoundError:
        raise no_node(directory) from None
    except (tomllib.TOMLDecodeError, UnicodeDecodeError) as error:
        raise InvalidArgument(f"{path}: {error}") from None
    known = {field.name: field.type for field in fields(NodeConfig)}
    for key, value in raw.items():
        if key not in known:
            raise InvalidArgument(f"{path}: unknown field {key!r}; the known fields are {', '.join(known)}")
        if key == "http" and isinstance(value, list) and all(isinstance(one, str) for one in value):
            raw[key] = value = ", ".join(value) or "off"
        if type(value).__name__ != known[key]:
            raise InvalidArgument(f"{path}: {key} must be {known[key]}, not {value!r}")
    missing = [name for name in ("name", "listen") if name not in raw]
    if missing:
        raise InvalidArgument(f"{path}: {' and '.join(missing)} must be set")
    for key in ("http_certificate", "http_key"):
        if raw.get(key):
            raw[key] = str(directory.absolute() / raw[key])
    return NodeConfig(**raw)


def save_config(directory: Path, config: NodeConfig) -> None:
    lines = []
    for name, value in asdict(config).items():
        text = (
            str(value).lower() if isinstance(value, bool) else str(value) if isinstance(value, int) else _quoted(value)
        )
        lines.append(f"{name} = {text}\n")
    replace_file(str(directory / CONFIG_FILE), "".join(lines).encode())


def _quoted(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
