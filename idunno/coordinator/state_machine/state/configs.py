"""The settings of models' names (decision 85)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from idunno.coordinator.state_machine.schema.records import Record
from idunno.coordinator.state_machine.schema.snapshot_rows import Row
from idunno.models.hosted.config import NO_CONFIG, ModelConfig


class ConfigRecord(Record, frozen=True):
    model: str
    config: ModelConfig
    claimed_by: str = ""  # the owner of a name that has no version yet


class ConfigTable:
    def __init__(self, records: Iterable[ConfigRecord] = ()) -> None:
        self._records = {record.model: record for record in records}

    def capture(self) -> Iterator[Row]:
        return (("config", record, 1 + len(record.config.env)) for record in self.records())

    def records(self) -> list[ConfigRecord]:
        return list(self._records.values())

    def of(self, model: str) -> ModelConfig:
        record = self._records.get(model)
        return NO_CONFIG if record is None else record.config

    def put(self, record: ConfigRecord) -> None:
        self._records[record.model] = record
