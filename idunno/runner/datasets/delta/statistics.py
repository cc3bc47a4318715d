"""Turns the footer of a part into the statistics by which readers of a Delta table skip files."""

from __future__ import annotations

import json
import math
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet

from idunno.jobs.datasets.delta import Footer

COLUMNS_MAX: Final = 32
"""As in Spark. The log would otherwise grow with every column of an embedding."""
TEXT_CHARACTERS_MAX: Final = 64
EXACT_DIGITS: Final = 15
"""Readers parse the log's numbers as floats, so longer decimals would be rounded."""
WITHOUT_NAN: Final = b"idunno.without_nan"
"""In a part's footer: the float columns that have no NaN, which Parquet's bounds leave out."""
_LAST_CHARACTER: Final = "\U0010ffff"


def columns_with_nan(batch: Any) -> set[str]:
    import pyarrow.compute as pc

    return {name for name in _floats(batch.schema) if pc.any(pc.is_nan(batch[name])).as_py()}


def record_nan(writer: Any, with_nan: set[str]) -> None:
    """Add WITHOUT_NAN to a ParquetWriter's footer. With pyarrow 16, floats get no bounds."""
    if hasattr(writer, "add_key_value_metadata"):
        names = [name for name in _floats(writer.schema) if name not in with_nan]
        writer.add_key_value_metadata({WITHOUT_NAN: json.dumps(names)})


def _floats(schema: Any) -> list[str]:
    return [field.name for field in list(schema)[:COLUMNS_MAX] if field.type in (pa.float32(), pa.float64())]


def footer_of(tail: bytes) -> Footer:
    """`tail`: the last bytes of a part."""
    size = int.from_bytes(tail[-8:-4], "little") + 8
    if size > len(tail):
        return Footer(needed=size)
    metadata = pa.parquet.read_metadata(pa.BufferReader(tail))
    schema = metadata.schema.to_arrow_schema().remove_metadata()
    return Footer(schema.serialize().to_pybytes(), json.dumps(_statistics(metadata, schema)))


def _statistics(metadata: Any, schema: Any) -> dict[str, Any]:
    """A value that is left out is unknown, which is always safe."""
    found: dict[str, dict[str, object]] = defaultdict(dict)
    groups = [metadata.row_group(at) for at in range(metadata.num_row_groups)]
    leaves = {one.path: at for at, one in enumerate(metadata.schema) if one.path == one.name}
    without_nan = json.loads((metadata.metadata or {}).get(WITHOUT_NAN, "[]"))
    for field in (field for field in list(schema)[:COLUMNS_MAX] if field.name in leaves):
        chunks = [group.column(leaves[field.name]).statistics for group in groups]
        if not all(one is not None and one.has_null_count for one in chunks):
            continue
        found["nullCount"][field.name] = sum(one.null_count for one in chunks)
        may_have_nan = pa.types.is_floating(field.type) and field.name not in without_nan
        if not may_have_nan and (bounds := _bounds([one for one in chunks if one.num_values], field.type)):
            found["minValues"][field.name], found["maxValues"][field.name] = bounds
    return {"numRecords": metadata.num_rows, **found}


def _bounds(chunks: Sequence[Any], kind: Any) -> tuple[object, object] | None:
    """Values that none of the chunks is below and above, as the log spells them."""
    if not chunks or not all(one.has_min_max for one in chunks):
        return None
    with suppress(ValueError, OverflowError):  # Python has no such time
        return _spelt(min(one.min for one in chunks), max(one.max for one in chunks), kind)
    return None


def _spelt(least: Any, greatest: Any, kind: Any) -> tuple[object, object] | None:
    if pa.types.is_integer(kind) or (pa.types.is_floating(kind) and math.isfinite(least) and math.isfinite(greatest)):
        return least, greatest
    if pa.types.is_decimal(kind) and kind.precision <= EXACT_DIGITS:
        return float(least), float(greatest)
    if pa.types.is_date(kind):
        return least.isoformat(), greatest.isoformat()
    if pa.types.is_timestamp(kind):
        return _in_milliseconds(least, kind), _in_milliseconds(greatest + timedelta(microseconds=999), kind)
    if isinstance(least, str) and _LAST_CHARACTER not in greatest:
        is_cut = len(greatest) > TEXT_CHARACTERS_MAX
        return least[:TEXT_CHARACTERS_MAX], greatest[:TEXT_CHARACTERS_MAX] + _LAST_CHARACTER * is_cut
    return None


def _in_milliseconds(time: datetime, kind: Any) -> str:
    """A footer's times are in UTC."""
    return time.replace(tzinfo=None).isoformat(timespec="milliseconds") + ("Z" if kind.tz else "")
