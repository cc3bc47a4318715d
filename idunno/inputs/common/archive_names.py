# What clients and workers agree on about archives of pictures: clients
# pack them, and workers read them.
from __future__ import annotations

from typing import Final

PATHS_IN_COMMENTS: Final = b"idunno: a member's comment is the path that the user gave"
"""The comment of a zip archive. A path that cannot name a member stands in the member's own
comment, and names its query."""


NUMBERED: Final = b"idunno: a member's name is the number of its query"
"""The comment of a zip archive of pictures that a program had in memory, where they have no
names."""


def wanted(name: str) -> bool:
    """Whether an archive's member is a query: it is not a dot-file, and not in a dot-folder or in
    __MACOSX."""
    return not any(part.startswith(".") or part == "__MACOSX" for part in name.split("/") if part not in ("", "."))
