# The metadata of a stream's commits. Two streams in one group would each skip what the other has
# committed, so a consumer looks at whose commits it finds there.
from __future__ import annotations

import re
from typing import NamedTuple


class Owner(NamedTuple):
    stream: str
    attempt: int
    token: str
    """Random, since two clusters may have streams of the same name."""

    def __str__(self) -> str:
        return f"idunno:{self.stream}:{self.attempt}:{self.token}"

    @staticmethod
    def read(text: str) -> Owner | None:
        """None: not a consumer of idunno."""
        found = re.fullmatch(r"idunno:(.+):([0-9]{1,20}):([0-9a-f]+)", text)
        return Owner(found[1], int(found[2]), found[3]) if found and text.isprintable() else None

    def replaces(self, other: Owner) -> bool:
        """A late write of an earlier attempt does not."""
        return self != other and self.attempt >= other.attempt
