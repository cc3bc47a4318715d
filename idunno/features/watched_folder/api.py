# The state of each entry in a node's model folder. The watcher process writes it to the node's
# directory, where `idunno up` reads it.
from __future__ import annotations

from pathlib import Path
from typing import Final, Literal

import msgspec

RECORD_FILE: Final = "model-folder.json"
SKIPPED: Final = "passed by"  # the released value in the record, logs and JSON


class Entry(msgspec.Struct, frozen=True):
    state: Literal["waits", "deploying", "deployed", "failed", "passed by"]
    model: str = ""
    why: str = ""


class Record(msgspec.Struct):
    folder: str = ""
    entries: dict[str, Entry] = {}
    """By file or folder name. "" is the folder itself."""
    deployed: dict[str, str] = {}
    """By model: a digest of the names, sizes and times of the files that were deployed last."""


def read_record(node: Path) -> Record:
    """An empty one if there is none that can be read."""
    try:
        return msgspec.json.decode((node / RECORD_FILE).read_bytes(), type=Record)
    except OSError, msgspec.MsgspecError:
        return Record()
