"""Sizes of memory and disk, with their units."""

from __future__ import annotations

import re
from typing import Final

UNITS: Final = {"TB": 10**12, "TiB": 2**40, "GB": 10**9, "GiB": 2**30, "MB": 10**6, "MiB": 2**20}
_BY_LOWER_CASE: Final = {unit.lower(): size for unit, size in UNITS.items()}


def size_in(text: str) -> int:
    """The bytes of a size such as "4 GB" or "512MiB"; 0 if it is none."""
    match = re.fullmatch(r"([0-9]{1,6}(?:\.[0-9]{1,3})?) ?([mgt]i?b)", text.strip().lower())
    return round(float(match[1]) * _BY_LOWER_CASE[match[2]]) if match is not None else 0


def exact_size(count: int) -> str:
    """The size in the largest unit that divides it, or else in bytes."""
    for unit, size in UNITS.items():
        if count % size == 0:
            return f"{count // size}{unit}"
    return str(count)
