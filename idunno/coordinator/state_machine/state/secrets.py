"""The encrypted secrets of users, and the .env files of versions (decision 80)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from idunno.coordinator.state_machine.schema.records import ModelRecord, Record, deployer_of
from idunno.coordinator.state_machine.schema.snapshot_rows import Row

CLUSTER = "(cluster)@local"  # owns the notification targets; like any local admin, it is never revoked


class SecretRecord(Record, frozen=True):
    owner: str
    name: str  # of the variable; of an .env file: `env_file_name`
    sealed: bytes  # only features/secrets/ can decrypt it
    at_ms: int
    outbox: bytes = b""  # of a notification target (decision 84)
    serial: int = 0  # counts the changes of the outbox

    @property
    def is_env_file(self) -> bool:
        return "@" in self.name


def env_file_name(model: str, version: int) -> str:
    return f"{model}@{version}"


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
        """Those that the version names, as far as they exist."""
        names = env_file_name(version.model, version.version), *version.access.secrets
        return [record for name in names if (record := self.find(deployer_of(version), name))]

    def put(self, record: SecretRecord) -> None:
        self._records[record.owner, record.name] = record

    def remove(self, owner: str, name: str) -> None:
        self._records.pop((owner, name), None)
