"""Files in the cells of a table, and in WebDataset shards."""

from __future__ import annotations

import base64
import io
from contextlib import closing

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.formats.members import SHARD
from idunno.inputs import media
from idunno.inputs.common.rows import Budget, EncodedImage
from idunno.inputs.formats import open_bytes, open_source
from idunno.models.options import Options
from idunno.models.signature import BYTES, IMAGE, RULES, SPEECH, Signature, TensorSpec
from idunno.runner.jobs.sources import read_chunks
from tests.support.samples.shards import png, shard

PILLOW = Signature(kind="python", inputs=(TensorSpec("x", BYTES, (None,), 0, IMAGE),), outputs=())
TENSOR = replace(PILLOW, inputs=(TensorSpec("x", "float32", (None, 3, None, None), 0, IMAGE),))
FILES = replace(PILLOW, inputs=(TensorSpec("file", BYTES, (None,), 0, "file"),))
WHISPER = replace(FILES, task=SPEECH, stepwise=True)


def chunks_of(cells, signature=PILLOW):
    pq.write_table(pa.table({"id": range(len(cells)), "image": cells}), file := io.BytesIO())
    with open_bytes(file.getvalue(), "parquet", signature, Options(column="image", keep=("id",))) as reader:
        return list(read_chunks(reader, range(len(cells)), Budget()))


@pytest.mark.parametrize("signature", [PILLOW, TENSOR, FILES, WHISPER])
@pytest.mark.parametrize("cell", [b"abc", {"bytes": b"abc", "path": "a.png"}, {"b64": "YWJj"}])
def test_cell_is_a_file(signature, cell):
    (chunk,) = chunks_of([None, cell], signature)
    empty, filled = chunk.rows
    assert (empty.error, filled, chunk.kept["id"].to_pylist()) == ("is empty", EncodedImage(b"abc"), [0, 1])


@pytest.mark.parametrize(
    ("cell", "cause"),
    [
        ("a.png", "dataset job"),
        ("ab" * 32, "dataset job"),
        ({"bytes": None, "path": "HTTPS://example.invalid/a.png"}, "HTTP"),
        (base64.b64encode(png(1)).decode(), "base64"),
        ({"bytes": None, "path": None}, "empty"),
        ([b"a"], "list"),
    ],
)
def test_other_cell_gets_its_cause(cell, cause):
    assert cause in next(chunks_of([cell])[0].rows).error


def test_chunks_are_limited_by_bytes(monkeypatch):
    monkeypatch.setattr(media, "CHUNK_BYTES", 1000)
    chunks = chunks_of([b"x" * 100] * 95)
    assert [len(chunk.ids) for chunk in chunks] == [10] * 9 + [5]
    assert [one for chunk in chunks for one in chunk.kept["id"].to_pylist()] == list(range(95))


@pytest.mark.parametrize(("kind", "signature", "rows"), [(SHARD, PILLOW, 3), ("tar", PILLOW, 6), (SHARD, FILES, 9)])
def test_labels_are_rows_only_of_older_jobs_and_models_of_bytes(tmp_path, kind, signature, rows):
    (tmp_path / "a").write_bytes(shard(range(3)))
    with closing(open_source(str(tmp_path / "a"), kind, rules=RULES, signature=signature)) as reader:
        assert reader.count() == rows


@pytest.mark.parametrize(
    "damage", [lambda tar: tar * 2, lambda tar: tar[:6200], lambda tar: tar[:6144] + b"?" + tar[6145:]]
)
def test_shard_does_not_end_early_in_silence(damage):
    with pytest.raises(InvalidArgument), open_bytes(damage(shard(range(3))), "tar", PILLOW):
        pass
