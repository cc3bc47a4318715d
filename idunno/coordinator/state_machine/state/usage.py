"""Running totals of the bytes in the namespace, so that no caller iterates over all files."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from idunno.base.ids import BlockId
from idunno.coordinator.state_machine.schema.names import MODELS, SYSTEM, job_of, model_of
from idunno.coordinator.state_machine.schema.records import Block, VersionRecord


class Usage:
    """The sizes of all versions, the trash included. It is derived, so no snapshot has it."""

    def __init__(self) -> None:
        self.by_kind = {"files": 0, "jobs": 0, "models": 0, "other": 0}
        self.small_bytes = 0  # of the files that have no stored block
        self.models = ModelBytes()
        self._by_job: dict[str, int] = {}

    def of_job(self, job: str) -> int:
        return self._by_job.get(job, 0)

    def unique_bytes(self, block_bytes: int) -> int:
        """Of everything. `block_bytes`: of all referenced blocks. Those have the small files of
        deployed versions too, so the sum of the parts is the upper bound."""
        parts = sum(self.by_kind.values()) - self.by_kind["models"] + self.models.total
        return min(parts, block_bytes + self.small_bytes)

    def count(self, name: str, versions: Iterable[VersionRecord], sign: int) -> None:
        """Add these versions of a file (1), or take them out (-1)."""
        size, model = 0, model_of(name) if name.startswith(MODELS) else None
        for record in versions:
            size += sign * record.size
            if record.small:
                self.small_bytes += sign * record.size
            if model is not None:
                self.models.count(model, record, sign)
        if not name.startswith(SYSTEM):
            self.by_kind["files"] += size
        elif (job := job_of(name)) is None:
            self.by_kind["models" if name.startswith(MODELS) else "other"] += size
        else:
            self.by_kind["jobs"] += size
            _add_to(self._by_job, job, size)


@dataclass(slots=True)
class ModelBytes:
    """The bytes of models' files. A block counts once, since images share most of their layers."""

    total: int = 0
    _by_model: dict[str, int] = field(default_factory=dict)
    _shared: dict[str, int] = field(default_factory=dict)
    _holders: dict[BlockId, dict[str, int]] = field(default_factory=dict)  # each model's references

    def bytes_of(self, model: str) -> int:
        return self._by_model.get(model, 0)

    def shared_bytes_of(self, model: str) -> int:
        """The part that other models have too."""
        return self._shared.get(model, 0)

    def count(self, model: str, record: VersionRecord, sign: int) -> None:
        """Add a version of one of its files (1), or take it out (-1)."""
        if record.small:  # each is in the log
            self.total += sign * record.size
            _add_to(self._by_model, model, sign * record.size)
            return
        for block in record.blocks:
            holders = self._holders.setdefault(block.block, {})
            was_holder = model in holders
            _add_to(holders, model, sign)
            if was_holder != (model in holders):
                self._count_holder(model, block, sign)

    def _count_holder(self, model: str, block: Block, sign: int) -> None:
        """The model has got its first reference to the block, or lost its last."""
        size, holders = sign * block.size, self._holders[block.block]
        others = len(holders) - (model in holders)
        _add_to(self._by_model, model, size)
        if others:
            _add_to(self._shared, model, size)
        else:
            self.total += size
        if others == 1:
            _add_to(self._shared, next(one for one in holders if one != model), size)
        if not holders:
            del self._holders[block.block]


def _add_to(totals: dict[str, int], key: str, amount: int) -> None:
    """A total of zero has no entry."""
    if left := totals.pop(key, 0) + amount:
        totals[key] = left
