# The result of a replay, as clients see it. It is stable: fields may be added, but not removed or
# changed.
from __future__ import annotations

import msgspec

from idunno.base.structs import AsDataclass


class Replay(msgspec.Struct, AsDataclass, frozen=True):
    """How a new version did on recent rows that the serving version had answered."""

    against: int  # the version that served
    rows: int = 0  # how many were replayed
    failed: int = 0
    errors: list[str] = []  # the types of the failures, the most frequent first
    labels_differ: int = 0
    outputs_differ: int = 0  # counts only rows without a label
    inputs: str = ""  # how the signature's inputs have changed
    incomplete: str = ""  # why rows that exist, or may exist, were not replayed
    called: str = ""  # of a web app without rows: what it has passed instead, such as its health path
    uncalled: str = ""  # of a web app with requests, but nothing to call: what to do about it
    is_reordered: bool = False  # it takes the same columns in another order
    vectors: str = ""  # of an embedding model: why its vectors cannot be mixed with the earlier ones
    fails_home_page: bool = False  # of a web app: `GET /` responds 500, where the earlier version has answered it

    @property
    def passed(self) -> bool:
        """Whether a strict deploy accepts it."""
        return not any((self.failed, self.inputs, self.incomplete, self.uncalled, self.vectors, self.fails_home_page))


def encode(replay: Replay) -> bytes:
    return msgspec.msgpack.encode(replay)


def decode(content: bytes) -> Replay | None:
    return msgspec.msgpack.decode(content, type=Replay) if content else None
