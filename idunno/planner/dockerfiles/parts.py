"""The parts of a written Dockerfile, for making its image without a build (decision 118)."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from idunno.planner.dockerfiles.listing import Listing

_FIXED: Final = re.compile(r"--hash[= ]|#sha\d+=|@[0-9a-f]{40}\b")
"""A URL with a hash or a whole commit id always has the same content."""
_REMOTE_LIST: Final = re.compile(r"(-r|-c|--requirement|--constraint)\b.*://")
_REMOTE_PACKAGE: Final = re.compile(r"(?!-).*(?<!file)://")
_ARCHIVE: Final = re.compile(r"\.(whl|zip|tar|tgz)\b")
"""A tool's other URLs are those of indexes."""


@dataclass(frozen=True, slots=True)
class CodeCopy:
    """The instructions that copy what is in no data layer. A folder's name ends with "/"."""

    names: Sequence[str] = ()  # none: it copies the whole project
    without: Sequence[str] = ()
    empty_folders: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Parts:
    """The base has the Python and the packages. The data layers follow, and then the code."""

    python: str
    instructions: str  # all but those that copy the data and the code
    inputs: Sequence[str]  # the files and folders that the base copies
    data: Sequence[Sequence[str]]  # those of each data layer, which is one COPY
    code: CodeCopy
    steps_after_data: int
    obstacle: str  # why only an engine can make the image; "" if there is no such reason


def has_mutable_url(listing: Listing) -> bool:
    """Whether a package, or a list of them, may change while the project's files do not."""
    if listing.unlocked and listing.needs_git:
        return True
    lines = [*listing.pip.lines, *listing.pip.constraints, *listing.added, *filter(_ARCHIVE.search, listing.unlocked)]
    return any(_REMOTE_LIST.match(line) or (_REMOTE_PACKAGE.match(line) and not _FIXED.search(line)) for line in lines)
