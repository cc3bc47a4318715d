"""The client RPCs for the settings of a name. They are stable: fields may only be added."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.features.secrets.api import Restarts
from idunno.models.hosted.config import KEYS, ModelConfig
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Method, Role


class Setting(msgspec.Struct, AsDataclass, frozen=True):
    """A value with which a model runs, and where it comes from."""

    key: str  # as `unset` takes it, such as "memory" or "env.THRESHOLD"
    value: str  # "" for a secret, and if the key says it all
    source: str  # config | deploy (the serving version's own) | model.toml
    overridden_by: str = ""  # the source that wins; "": this one does


class ConfigInfo(msgspec.Struct, AsDataclass, frozen=True):
    """The settings of a model's name, beside those of its serving version."""

    model: str
    owner: str  # "": the name is free
    version: int  # 0: none is deployed
    config: ModelConfig  # only those of the name
    settings: list[Setting]
    failures: list[str] = []  # where the model does not load with them; only its owners and admins get these


class StoredConfig(msgspec.Struct, frozen=True):
    owner: str = ""  # "": the name is free
    fields: dict[str, Any] = {}  # of a ModelConfig, to which later releases may add some
    replaced_secrets: list[str] = []  # those of a handed-over serving version that have the values of the name
    is_stopped: bool = False
    has_only_kept_files: bool = False  # it has a volume without any declared path

    @property
    def config(self) -> ModelConfig:
        return msgspec.convert({name: value for name, value in self.fields.items() if name in KEYS}, ModelConfig)

    @property
    def has_volume(self) -> bool:
        return self.has_only_kept_files or bool(self.config.volumes)


class ChangeConfig(msgspec.Struct, frozen=True):
    model: str
    given: ModelConfig
    request: str
    unset: tuple[str, ...] = ()
    values: dict[str, str] = {}  # of given secrets; the others are copies of the caller's
    cedes: tuple[str, ...] = ()  # as in SetConfig
    from_version: bool = False  # the given secrets are copies of the serving version's


class ConfigChanged(msgspec.Struct, frozen=True):
    notes: list[str] = []
    warnings: list[str] = []
    takeover: str = ""  # the set of discarded files that its new paths take over


GET_CONFIG: Final = Method("config.get", ByModel, StoredConfig, Role.READER)
SET_CONFIG: Final = Method("config.set", ChangeConfig, ConfigChanged, Role.USER, known_by="request")
CONFIG_RESTARTS: Final = Method("config.restarts", ByModel, Restarts, Role.USER, provisional=True)
