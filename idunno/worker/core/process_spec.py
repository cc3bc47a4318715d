"""The description from which a worker starts a model's process."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from idunno.models.hosted.devices import NO_CARDS, Cards, Gpu
from idunno.models.hosted.links import Link
from idunno.models.timeouts import NO_TIMEOUTS, TimeoutSettings
from idunno.sandbox.caches.plan import Caches
from idunno.sandbox.host.environment import NODES_OWN, Environment
from idunno.sandbox.volumes.layout import VolumeMount

if TYPE_CHECKING:
    import socket


@dataclass(frozen=True, slots=True)
class Network:
    """A process's access to the network, with the variables and files that it needs for it."""

    variables: Mapping[str, str] = field(repr=False)  # one is a key
    read: Sequence[str]
    ports: tuple[int, ...] = ()  # only these, over TCP; empty: all


@dataclass(frozen=True, slots=True)
class ProcessSettings:
    """The part of a ProcessSpec that can change without a deploy. The processes are then replaced
    in turn (hosting/restarts.py)."""

    variables: Mapping[str, str] = field(default_factory=dict)  # the name's plain ones
    ceded: tuple[str, ...] = ()  # as in ModelRecord
    name_secrets: Mapping[str, str] = field(default_factory=dict, repr=False)
    secrets: Mapping[str, str] = field(default_factory=dict, repr=False)  # the version's own
    ports: tuple[int, ...] = ()  # of the version and its name
    memory_bytes: int = 0  # 0: only the node's limit applies
    health: str = ""  # as in ModelConfig
    volumes: tuple[str, ...] = ()  # the same
    # Whether the name had a volume when these were read. Its first kept file replaces no process.
    keeps: bool = field(default=False, compare=False)
    is_ephemeral: bool = False  # the name has a volume, in use or not, whose kept files it does not get
    no_secondary: bool = False  # as in ModelConfig
    hosts: tuple[str, ...] = field(default=(), compare=False)  # as in ModelConfig; a change replaces no process
    served_at: tuple[str, ...] = field(default=(), compare=False)  # as in link_advice.Caller
    timeouts: TimeoutSettings = NO_TIMEOUTS
    links: tuple[Link, ...] = ()  # only a container has any
    caches: Caches | None = None  # likewise
    likely_target: str = field(default="", compare=False)  # as in link_advice.Caller

    @property
    def has_effects(self) -> bool:
        """Whether a process shares state with others, in a server or a volume."""
        return bool(self.ports or self.links or self.has_volume)

    @property
    def has_volume(self) -> bool:
        return bool(self.volumes) or self.keeps


NO_SETTINGS: Final = ProcessSettings()


@dataclass(frozen=True, slots=True)
class Revision:
    """The settings of a version's processes at one time."""

    id: object = None  # as from SettingsSource.revision
    settings: ProcessSettings = NO_SETTINGS


@dataclass(frozen=True, slots=True)
class Fetched:
    """The fetched files of a version, on this worker."""

    folders: tuple[str, ...]  # its unpacked archives; a container has none
    variables: Mapping[str, str]  # as `Load.offline`


@dataclass(frozen=True, slots=True)
class ProcessSpec:
    """How a process runs. `settings` take effect at the load of its model, and all else at its
    start: a sandbox cannot be widened later."""

    environment: Environment = NODES_OWN
    network: Network | None = None
    listens: bool = False  # as in Kind
    gpu: Gpu | None = None
    image: str = ""  # the id of its container's image, in the node's image store; "": it has none
    settings: ProcessSettings = NO_SETTINGS
    fetched: Fetched | None = None
    volume: VolumeMount | None = None  # for `settings.volumes`
    caller: str = ""  # its deployment, for `settings.links`
    cards: Cards = NO_CARDS  # those of its container; `gpu` is for a model in the sandbox
    open_gate: Callable[[], socket.socket] | None = None  # a new socket for an `ipc.gate.GateQueue`

    @property
    def fits_spare(self) -> bool:
        """Whether it needs no wider sandbox than a process that was started ahead."""
        if self.fetched is not None:  # a spare's libraries have read their variables already
            return False
        return (
            self.network is None
            and not self.listens
            and self.gpu is None
            and not (self.image or self.settings.has_volume)
        )


PLAIN_PROCESS: Final = ProcessSpec()
