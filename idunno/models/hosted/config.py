"""The settings of a model's name, which last through deploys, rollbacks and transfers."""

from __future__ import annotations

from typing import Final

import msgspec

CONFIG_SINCE: Final = 9
"""The state machine version that brought them."""


class ModelConfig(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The settings of a name. A field with its default is not set."""

    env: dict[str, str] = {}  # environment variables, which every user can read
    secrets: tuple[str, ...] = ()  # the names of secret ones
    network: tuple[int, ...] = ()  # the TCP ports to which its code may connect
    memory: int = 0  # the limit of each process, in bytes
    workers: int = 0
    min_workers: int = 0
    max_workers: int = 0
    health: str = ""  # a path of the web app, which the worker calls in each process
    hosts: tuple[str, ...] = ()  # the host names of the web app, in lower case and without a port
    public: bool = False  # requests for these hosts need no key
    keep_logs: bool = False  # its log is written to the workers' disks

    def __bool__(self) -> bool:
        return self != NO_CONFIG


NO_CONFIG: Final = ModelConfig()
