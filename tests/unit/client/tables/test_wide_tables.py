"""Results with many kept columns: short blocks are joined, and saving them can be stopped."""

from __future__ import annotations

import asyncio
import gc
import io
import random
import threading

import numpy as np
import pyarrow as pa
import pytest

from idunno.base.tasks import in_thread
from idunno.client.files.local_files import replacing_aside
from idunno.client.tables.result_table import ResultTable
from idunno.formats import writers
from idunno.inputs.tables.kept import of_text
from idunno.ipc.chunk_size import WIDE_ROWS, TaskChunkSize
from idunno.models import block_joiner, results
from idunno.models.results import Block
from idunno.runner.encoders.blocks import BlockEncoder
from idunno.runner.interface.model import Rejected, Results
from tests.unit.client.tables.blocks import arrow, kept, of_arrays, of_json, written


def stored(table, chunk_rows):
    """A task's file. Every seventh row fails, and the others give their number."""
    encoder, file = BlockEncoder(columnar=True), io.BytesIO()
    file.write(results.MAGIC)
    for first in range(0, len(table), chunk_rows):
        rows = range(first, min(len(table), first + chunk_rows))
        errors = {row - first: Rejected("bad", "bad") for row in rows if row % 7 == 0}
        found = Results({"": np.array([row for row in rows if row % 7])}, errors)
        file.writelines(encoder.add(first, rows, found, table.slice(first, len(rows))))
    file.writelines(encoder.finish())
    return file


def test_what_a_task_stores_does_not_depend_on_its_chunks():
    table = of_text({f"c{column}": [f"{row}.{column}" for row in range(60)] for column in range(50)})
    assert stored(table, 1).getvalue() == stored(table, 60).getvalue()


def test_a_joined_block_is_bounded(monkeypatch):
    monkeypatch.setattr(block_joiner, "JOINED_BYTES_MAX", 1000)
    table = of_text({name: ["x" * 46] * 95 for name in "ab"})
    assert [block.count for block in results.blocks(stored(table, 5))] == [10] * 9 + [5]


def random_block(rng, first, has_names):
    """Neighbours often differ: in errors, outputs, kept columns, their types and dictionaries."""
    count = rng.randint(1, 3)
    errors = {at: f"bad {first + at}" for at in range(count) if rng.random() < 0.3}
    good = [first + at for at in range(count) if at not in errors]
    outputs = rng.choice([of_json(*good), of_json(*good), of_arrays(**{"": np.array(good)})]).outputs if good else []
    rows = range(first, first + count)
    words = pa.array([f"{first} {at}" for at in range(rng.choice([3, 3, 100]))])
    columns = {
        "id": list(rows),
        "sparse": rng.choice([[None] * count, list(rows), list(rows), [row / 2 for row in rows]]),
        "plan": pa.DictionaryArray.from_arrays(pa.array(range(count), pa.int8()), words),
    }
    if rng.random() < 0.2:
        del columns["sparse"]
    names = [f"file {row}" for row in rows] if has_names else []
    return Block(first, count, outputs, errors, names, b"" if rng.random() < 0.1 else kept(**columns))


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.sampled
def test_joining_changes_no_cell(seed, monkeypatch):
    rng, blocks = random.Random(seed), []
    for _ in range(40):
        blocks.append(random_block(rng, sum(block.count for block in blocks), has_names=seed % 2))
    joined = arrow(*blocks)
    monkeypatch.setattr(block_joiner, "COLUMN_BYTES", 0)
    apart = arrow(*blocks)
    assert joined["id"].num_chunks < apart["id"].num_chunks == 40
    assert (joined.schema, joined.to_pylist()) == (apart.schema, apart.to_pylist())


def test_tasks_of_one_row_are_converted_together():
    blocks = [of_json(row, first=row, kept=kept(True, a=[str(row)], b=["x"])) for row in range(50)]
    table = arrow(*blocks)
    assert (table["a"].num_chunks, table["a"].to_pylist()) == (1, list(range(50)))
    assert written("csv", *blocks)[0].read().splitlines()[-1] == b"49,x,49"


@pytest.mark.parametrize(
    ("columns", "model_row_s", "least", "most"),
    [(5000, 1e-6, WIDE_ROWS, WIDE_ROWS), (5000, 0.05, 1, 5), (5, 1e-6, 1, 50)],
)
def test_only_a_slow_model_shortens_the_chunks_of_a_wide_table(columns, model_row_s, least, most):
    size = TaskChunkSize()
    for _ in range(30):
        rows = size.rows(0.25)
        size.took(rows, 0.24 + rows * (model_row_s + 3e-4), model_s=rows * model_row_s, columns=columns)
    assert least <= size.rows(0.25) <= most


@pytest.mark.parametrize("format", ["csv", "parquet", "xlsx"])
@pytest.mark.real_time
async def test_a_cancelled_save_stops_and_leaves_the_old_file(tmp_path, monkeypatch, format):
    monkeypatch.setattr(block_joiner, "COLUMN_BYTES", 0)
    monkeypatch.setattr(writers, "GROUP_BYTES", 0)
    (path := tmp_path / "out").write_text("old")
    loop, was_cancelled, writes = asyncio.get_running_loop(), threading.Event(), []

    async def cancel():
        saving.cancel()
        await asyncio.wait([saving], timeout=0)  # it takes the cancellation in this turn of the loop
        was_cancelled.set()

    class Output(io.BytesIO):
        def write(self, content):
            writes.append(content)
            asyncio.run_coroutine_threadsafe(cancel(), loop)
            assert was_cancelled.wait(30)
            return super().write(content)

    async def save():
        with ResultTable() as table, Output() as output:
            table.extend(of_json(row, first=row, kept=kept(True, a=[str(row)])) for row in range(20))
            async with replacing_aside(path):
                await in_thread(table.write, output, format)

    saving = asyncio.create_task(save())
    await asyncio.wait([saving])
    assert saving.cancelled()
    gc.collect(1)  # a writer that is left open would now fail on the closed file
    assert (len(writes), path.read_text(), list(tmp_path.iterdir())) == (1, "old", [path])
