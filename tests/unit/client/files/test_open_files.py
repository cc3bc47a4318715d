# Open files and Arrow streams as inputs.
from __future__ import annotations

import gzip
import io
import os
import tracemalloc

import fsspec
import obstore
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from idunno.base.errors import InvalidArgument, TooLarge
from idunno.client.files import open_files
from idunno.client.serving import predictions
from idunno.client.serving.python_input import open_value
from idunno.models.options import NO_OPTIONS

TEXT = "a,b\n1,é\n"
PNG = b"\x89PNG\r\n\x1a\n\0"


def sent(data):
    file, kind = open_value(data, None)
    with file:
        return kind, file.read()


def piped(content):
    reading, writing = os.pipe()
    with open(writing, "wb") as file:
        file.write(content)
    return open(reading, "rb")


def test_a_file_is_known_by_its_name_or_its_content_and_stays_open(tmp_path):
    (path := tmp_path / "rows.jsonl").write_text("skipped\n[1]\n")
    with path.open("rb") as local, fsspec.open(path) as remote, piped(PNG) as pipe:
        local.readline()
        assert sent(local) == ("jsonl", b"[1]\n")
        assert sent(remote) == ("jsonl", path.read_bytes())
        assert sent(pipe) == ("image", PNG)
        assert not local.closed
    obstore.put(store := obstore.store.MemoryStore(), "key", PNG)
    assert sent(obstore.open_reader(store, "key")) == ("image", PNG)
    with pytest.raises(InvalidArgument, match="in a `with` statement"):
        sent(fsspec.open(path))


def test_text_is_sent_as_utf8(tmp_path):
    with gzip.open(path := tmp_path / "rows.csv.gz", "wt", encoding="latin-1") as file:
        file.write(TEXT)
    with gzip.open(path, "rt", encoding="latin-1") as right, gzip.open(path, "rt", encoding="utf-8") as wrong:
        assert sent(right) == sent(io.StringIO(TEXT)) == ("csv", TEXT.encode())
        with pytest.raises(InvalidArgument, match="open it in binary mode"):
            sent(wrong)


class Zeros:
    def __init__(self, pieces):
        self.pieces = pieces

    def read(self, size):
        self.pieces -= 1
        return bytes(size if self.pieces >= 0 else 0)


def test_a_file_is_not_held_in_memory_and_a_request_stops_reading(monkeypatch):
    tracemalloc.start()
    try:
        open_value(Zeros(20), None)[0].close()
        assert tracemalloc.get_traced_memory()[1] < 4 * open_files.READ_BYTES
    finally:
        tracemalloc.stop()
    monkeypatch.setattr(predictions, "BYTES_MAX", 100)
    with pytest.raises(TooLarge, match="use `infer`"):
        predictions.encoded(Zeros(10**9), None, NO_OPTIONS)


def reader(batches):
    schema = pa.schema({"n": pa.int64(), "kind": pa.dictionary(pa.int32(), pa.string())})
    columns = ([pa.array([n] * 1_000), pa.array([f"k{n}"] * 1_000).dictionary_encode()] for n in batches)
    return pa.RecordBatchReader.from_batches(schema, (pa.record_batch(one, schema=schema) for one in columns))


class Exporter:
    def __init__(self, stream):
        self.__arrow_c_stream__ = stream.__arrow_c_stream__


@pytest.mark.parametrize("wrap", [lambda stream: stream, Exporter])
@pytest.mark.slow
def test_a_stream_is_written_in_groups_as_it_arrives(wrap, monkeypatch):
    monkeypatch.setattr(open_files, "GROUP_ROWS", 5_000)
    before, held = pa.total_allocated_bytes(), []
    kind, content = sent(wrap(reader(held.append(pa.total_allocated_bytes() - before) or n for n in range(100))))
    file = pq.ParquetFile(io.BytesIO(content))
    assert (kind, file.num_row_groups) == ("parquet", 20)
    assert file.read().to_pydict() == reader(range(100)).read_all().to_pydict()
    assert max(held) < 50 * 12_000  # half of all batches


def test_a_stream_that_fails_or_is_empty_is_no_input(monkeypatch):
    def breaking():
        yield 1
        raise ConnectionError("the database has gone")

    with pytest.raises(ConnectionError):
        sent(reader(breaking()))
    with pytest.raises(InvalidArgument, match="no rows"):
        sent(reader([]))
    with pytest.raises(InvalidArgument, match="not an Arrow stream of a table"):
        sent(Exporter(pa.chunked_array([[1]])))
    monkeypatch.setattr(open_files, "TABLE_BYTES_MAX", 100)
    with pytest.raises(TooLarge, match="use `infer`"):
        open_files.read_stream(reader(range(10**9)))
