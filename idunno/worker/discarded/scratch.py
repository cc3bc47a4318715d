"""Recognises by their names the files that an app's requests make and remove again."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from idunno.worker.discarded.records import SetRecord

PATTERNS_MAX: Final = 32
_GENERATED: Final = re.compile(r"tmp[^./]*|[^./]*\d[^./]*")
"""A part of a name that differs between requests."""


def learned(record: SetRecord, gone: Iterable[str]) -> list[str]:
    """Its `scratch`, once these files have turned out to be no data."""
    return list(dict.fromkeys([*record.scratch, *map(_pattern, gone)]))[-PATTERNS_MAX:]


def has_only_scratch(record: SetRecord) -> bool:
    return bool(record.scratch) and not record.has_database and set(map(_pattern, record.files)) <= set(record.scratch)


def _pattern(name: str) -> str:
    return _GENERATED.sub("*", name)
