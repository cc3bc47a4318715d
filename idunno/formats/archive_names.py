# Conventions for the image archives that clients write and workers read. All releases share them.
from __future__ import annotations

from typing import Final

PATHS_IN_COMMENTS: Final = b"idunno: a member's comment is the path that the user gave"
"""A zip archive's comment. A path that is not a valid member name is stored in the member's
comment, and is its row's id."""


NUMBERED: Final = b"idunno: a member's name is the number of its query"
"""The comment of a zip archive of in-memory images, which have no names."""


def wanted(name: str) -> bool:
    """Whether a member is a row. Dot-files, dot-folders and __MACOSX are skipped."""
    return not any(part.startswith(".") or part == "__MACOSX" for part in name.split("/") if part not in ("", "."))
