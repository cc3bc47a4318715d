from __future__ import annotations

import io

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from idunno.inputs.tables import row_groups


@pytest.mark.parametrize("rows", [1, 12, 50])
def test_a_wide_group_is_read_in_slabs_with_the_same_batches(monkeypatch, rows):
    numbers = range(rows)
    table = pa.table(
        {
            "a": [at or None for at in numbers],
            "a.b": [f"text {at}" for at in numbers],
            "unused": list(numbers),
            "list": [[0.5] * (at % 3) for at in numbers],
            "struct": [{"x": at, "y": None} for at in numbers],
            "category": pa.array([f"c{at // 5}" for at in numbers]).dictionary_encode(),
        }
    )
    pq.write_table(table, file := io.BytesIO())
    parquet, columns, asked = pq.ParquetFile(file), ["struct", "a", "category", "a.b", "list"], []
    monkeypatch.setattr(row_groups, "BATCH_ROWS", 4)
    plain = pa.Table.from_batches(row_groups.batches_of_group(parquet, 0, columns))

    def iter_batches(size, groups, names, **options):
        asked.append(names)
        return pq.ParquetFile.iter_batches(parquet, size, groups, names, **options)

    monkeypatch.setattr(parquet, "iter_batches", iter_batches)
    monkeypatch.setattr(row_groups, "PAGES_BYTES_MAX", 1)
    monkeypatch.setattr(row_groups, "SPILL_BYTES", 3 * row_groups.BATCH_BYTES)
    slabbed = pa.Table.from_batches(row_groups.batches_of_group(parquet, 0, columns))
    assert slabbed.schema == plain.schema
    assert slabbed.to_pydict() == table.select(columns).to_pydict()
    assert {len(names) for names in asked} == {1}
