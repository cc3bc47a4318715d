"""The settings of models' names, and their command, from state machine version 9 on."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

import msgspec

from idunno.base.errors import Conflict
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import Record
from idunno.coordinator.state_machine.schema.snapshot_rows import Row
from idunno.models.hosted.config import NO_CONFIG, ModelConfig

FORMER_HOSTS_MAX: Final = 1_000


class Takeover(Record, frozen=True):
    """The files of one process, which the new paths of a volume take over (decision 114)."""

    node: NodeId
    name: str  # of its set


class SetConfig(Record, frozen=True, tag="set-config"):
    """A change of a name's settings. `given` and `unset` are as in `config.changed`."""

    model: str
    given: ModelConfig
    unset: tuple[str, ...] = ()
    sealed: dict[str, bytes] = msgspec.field(default_factory=dict)  # the given secrets, encrypted for the actor
    takeover: Takeover | None = None  # from state machine version 11 on
    cedes: tuple[str, ...] = ()  # the keys for which the versions give up their own values; from version 12 on


class ConfigRecord(Record, frozen=True):
    model: str
    config: ModelConfig
    claimed_by: str = ""  # the owner of a name that has no version yet
    is_by_user: bool = False  # not only admins have chosen its `config.for_code`
    # The targets of links that it does not call, because they had no version, each with the user
    # from whom one is expected, or "". So taking a free name gets nobody its calls.
    awaited: dict[str, str] = msgspec.field(default_factory=dict)
    # For each of `config.cache_dirs`, a number that no earlier one has had. From version 10 on.
    cache_ids: dict[str, int] = msgspec.field(default_factory=dict)


class ConfigTable:
    """The names that have settings, and the host names that were removed from them."""

    def __init__(self, records: Iterable[ConfigRecord] = (), former_hosts: Iterable[str] = ()) -> None:
        self._records = {record.model: record for record in records}
        self.former_hosts = tuple(former_hosts)  # oldest first; browsers may still have keys for them

    def capture(self) -> Iterator[Row]:
        # As dicts: msgspec gives a struct of over 15 fields a longer header than 0.6.0 has written.
        configs = (("config", msgspec.to_builtins(record), 1 + len(record.config.env)) for record in self.records())
        former_hosts = (("former-host", host, 1) for host in self.former_hosts)
        return chain(configs, former_hosts)

    def records(self) -> list[ConfigRecord]:
        return list(self._records.values())

    def record(self, model: str) -> ConfigRecord:
        return self._records.get(model) or ConfigRecord(model, NO_CONFIG)

    def of(self, model: str) -> ModelConfig:
        return self.record(model).config

    def claims(self) -> dict[str, str]:
        """The owner of each name that has no version."""
        return {record.model: record.claimed_by for record in self._records.values() if record.claimed_by}

    def calling(self, target: str) -> list[ConfigRecord]:
        """The names with a link to it."""
        return [record for record in self._records.values() if record.config.links and target in record.config.targets]

    def expect_nothing_from(self, user: str) -> None:
        """The user's name is released, so a stranger may get it."""
        for record in self.records():
            if user in record.awaited.values():
                awaited = {target: "" if one == user else one for target, one in record.awaited.items()}
                self.put(msgspec.structs.replace(record, awaited=awaited))

    def check_unassigned(self, host: str) -> None:
        """Raises Conflict."""
        for model, record in self._records.items():
            if host in record.config.hosts:
                raise Conflict(f"{host} leads to {model}: `idunno config {model} --unset host.{host}` frees it")

    def add_former_host(self, host: str) -> None:
        self.former_hosts = (*(one for one in self.former_hosts if one != host), host)[-FORMER_HOSTS_MAX:]

    def put(self, record: ConfigRecord) -> None:
        known = (*self.former_hosts, *self.of(record.model).hosts)
        former = [host for host in known if host not in record.config.hosts]
        self.former_hosts = tuple(former[-FORMER_HOSTS_MAX:])
        if record.config or record.claimed_by:
            self._records[record.model] = record
        else:
            self._records.pop(record.model, None)
