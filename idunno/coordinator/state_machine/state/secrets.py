"""The encrypted secrets of users, names and versions (decisions 80 and 85)."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator

from idunno.coordinator.state_machine.schema.records import ModelRecord, Record, deployer_of
from idunno.coordinator.state_machine.schema.snapshot_rows import Row
from idunno.models.hosted.config import ModelConfig

CLUSTER = "(cluster)@local"  # owns the notification targets; like any local admin, it is never revoked


class SecretRecord(Record, frozen=True):
    owner: str
    name: str  # of the variable; of an .env file: `env_file_name`
    sealed: bytes  # only features/secrets/ can decrypt it
    at_ms: int
    outbox: bytes = b""  # of a notification target (decision 84)
    serial: int = 0  # counts the changes of the outbox
    sealed_for: str = ""  # of a copy: the user for whom it was encrypted; from state machine version 9 on
    # These are of a copy that a deploy has given, from state machine version 12 on.
    sealed_as: str = ""  # the name of the .env file that `sealed` is, of which only this variable counts
    follows: bool = False  # it gets each new value of the secret of `sealed_for`

    @property
    def is_env_file(self) -> bool:
        return "@" in self.name


def env_file_name(model: str, version: int) -> str:
    return f"{model}@{version}"


def name_holder(model: str) -> str:
    """The owner of the secrets in a name's settings. Like CLUSTER, it is no user."""
    return f"(model {model})@local"


def holder_of(version: ModelRecord) -> str:
    """The owner of the secrets with which the version was deployed."""
    return name_holder(f"{version.model} version {version.version}") if version.custody else deployer_of(version)


def variables_in(record: SecretRecord, version: ModelRecord) -> tuple[str, ...]:
    """Those that the record gives to the version."""
    return version.access.env_file if record.is_env_file else (record.name,)


class SecretTable:
    def __init__(self, records: Iterable[SecretRecord] = ()) -> None:
        self._records = {(record.owner, record.name): record for record in records}

    def capture(self) -> Iterator[Row]:
        return (("secret", record, 1 + len(record.sealed + record.outbox) // 100) for record in self.records())

    def records(self) -> list[SecretRecord]:
        return list(self._records.values())

    def targets(self) -> dict[str, SecretRecord]:
        return {name: record for (owner, name), record in self._records.items() if owner == CLUSTER}

    def find(self, owner: str, name: str) -> SecretRecord | None:
        return self._records.get((owner, name))

    def of_version(self, version: ModelRecord) -> list[SecretRecord]:
        """Those that the version names, as far as they exist. Later ones override earlier ones."""
        single = version.access.secret_names if version.custody else version.access.secrets
        names = (env_file_name(version.model, version.version), *single) if version.access.env_file else single
        return [record for name in names if (record := self.find(holder_of(version), name))]

    def by_variable(self, version: ModelRecord) -> dict[str, SecretRecord]:
        """The record that has the value of each of the version's own secrets."""
        return {name: record for record in self.of_version(version) for name in variables_in(record, version)}

    def of_name(self, model: str, config: ModelConfig) -> list[SecretRecord]:
        """Those in a name's settings, as far as they exist."""
        return [record for name in config.secrets if (record := self.find(name_holder(model), name))]

    def forget_version(self, version: ModelRecord, but: Container[SecretRecord] = ()) -> None:
        """Remove those that only this version has."""
        for record in self.of_version(version):
            if (version.custody or record.is_env_file) and record not in but:
                self.remove(record.owner, record.name)

    def forget_name(self, model: str, config: ModelConfig) -> None:
        for name in config.secrets:
            self.remove(name_holder(model), name)

    def put(self, record: SecretRecord) -> None:
        self._records[record.owner, record.name] = record

    def remove(self, owner: str, name: str) -> None:
        self._records.pop((owner, name), None)
