"""Finds the types of outputs that a later stage of an application gets back
(inputs/arrays/typed_columns.py). pandas' objects are duck-typed."""

from __future__ import annotations

from datetime import datetime, timedelta, tzinfo
from typing import Any

import numpy as np

from idunno.inputs.arrays.typed_columns import CLASSES, NULLABLE
from idunno.models.results import CellType


def of_dtype(dtype: Any) -> CellType | None:
    """The type of a column's cells. None: their values show it."""
    if isinstance(dtype, np.dtype):
        return CellType(dtype.name) if dtype.kind in "Mm" else None
    if hasattr(dtype, "tz"):
        return CellType(f"datetime64[{dtype.unit}]", _zone(dtype.tz))
    return CellType(str(dtype)) if hasattr(dtype, "na_value") and str(dtype) in NULLABLE else None


def of_value(value: Any) -> CellType | None:
    """The type of a single value. None: it is passed on as its JSON."""
    if isinstance(value, datetime):
        return CellType(f"datetime64[{getattr(value, 'unit', 'us')}]", _zone(value.tzinfo))
    if isinstance(value, timedelta):
        return CellType(f"timedelta64[{getattr(value, 'unit', 'us')}]")
    if isinstance(value, np.generic | np.ndarray):
        return of_dtype(value.dtype)
    return CellType(type(value).__name__) if type(value) in CLASSES.values() else None


def _zone(zone: tzinfo | None) -> str:
    """A zone's name in zoneinfo or pytz, or else its fixed offset. One with neither becomes UTC."""
    if zone is None:
        return ""
    name = getattr(zone, "key", None) or getattr(zone, "zone", None)
    return name or f"{(zone.utcoffset(None) or timedelta()).total_seconds():+.0f}"
