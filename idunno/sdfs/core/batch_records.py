"""The records that say how long the folder of an upload or a batch is kept."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from idunno.coordinator.state_machine.schema.names import JOBS

if TYPE_CHECKING:
    from idunno.coordinator.state_machine.state.namespace import Namespace

FOLDERS: Final = f"{JOBS}@"
# "record" sorts after "input", so the expiry removes the content while the record says that it may.
_record: Final = re.compile(rf"{re.escape(FOLDERS)}\w+\.([\w-]+)/record-(\d+)-(\d+)").fullmatch


class Record(NamedTuple):
    id: str
    name: str
    created_ms: int  # of the file or batch
    written_ms: int
    kept_ms: int  # from then on


def record_at(namespace: Namespace, name: str) -> Record | None:
    found, stored = _record(name), namespace.find(name)
    return Record(found[1], name, int(found[2]), stored.created_ms, int(found[3])) if found and stored else None


def record_beside(namespace: Namespace, name: str) -> Record | None:
    """The record in the folder of `name`. Attempts at the same moment may have written several: the
    first name counts."""
    names = namespace.names(f"{name.rpartition('/')[0]}/record-", "", 1)[0] if name.startswith(FOLDERS) else []
    return record_at(namespace, names[0]) if names else None
