# The connector against a real server, without a cluster.
from __future__ import annotations

import asyncio
import gzip
import io
import random
from datetime import datetime
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from idunno.base.errors import Conflict, InvalidArgument, NotFound, NotReady, PermissionDenied, Unavailable
from idunno.client.buckets import downloads
from idunno.client.buckets.inputs import open_input
from idunno.client.jobs.connectors import Source, source_of, target_of
from idunno.client.sources.models import fetched
from idunno.client.sources.provenance import Resolved
from idunno.models.kinds.repositories import Choices
from idunno.planner.runs.options import ProjectOptions
from idunno.plugins.connectors import registry
from idunno.plugins.connectors.interface.stores import Object
from idunno.plugins.connectors.s3 import buckets
from idunno.plugins.connectors.s3.store import open_bucket
from tests.connectors import seaweed

pytestmark = pytest.mark.slow

MIB = 1 << 20


def parquet(options=None, **columns):
    file = io.BytesIO()
    pq.write_table(pa.table(columns), file, **(options or {}))
    return file.getvalue()


def fill(s3, objects):
    for name, content in objects.items():
        s3.store.put(name, content.encode() if isinstance(content, str) else content)


async def read(url, progress=None):
    file, kind = await open_input(Source(url, progress=progress), any_files=False)
    with file:
        return file.read(), kind


async def test_parquet_parts_are_one_table_in_natural_order_with_their_folders_as_columns(s3):
    fill(
        s3,
        {
            "day=10/shop=a%2Fb/part-0.parquet": parquet(
                x=pa.array([3], pa.int32()), y=pa.array(["c"]).dictionary_encode()
            ),
            "day=9/shop=007/part-10.parquet": parquet(y=[None], x=[2.5]),
            "day=9/shop=007/part-9.parquet": parquet(x=[1], y=["a"]),
            "day=9/shop=007/part-11.parquet": parquet(other=pa.array([], pa.bool_())),
            "day=__HIVE_DEFAULT_PARTITION__/shop=b/athena_0_bucket": parquet(x=[4], y=["d"]),
            "day=9/shop=007/.part-9.parquet.crc": "crc",
            "day=9_$folder$": "",
            "_SUCCESS": "",
            "_common_metadata": parquet(x=[99]),
        },
    )
    content, kind = await read(s3.url)
    assert kind == "parquet"
    assert pq.read_table(io.BytesIO(content)).to_pydict() == {
        "x": [1, 2.5, 3, 4],
        "y": ["a", None, "c", "d"],
        "day": [9, 9, 10, None],
        "shop": ["007", "007", "a/b", "b"],
    }


@pytest.mark.parametrize(("year", "unit"), [(2026, "ns"), (9999, "us")])
async def test_the_timestamps_of_spark_are_nanoseconds_if_they_fit(s3, year, unit):
    times = [datetime(2020, 1, 1), datetime(year, 12, 31)]
    fill(s3, {f"{time.year}.parquet": parquet({"flavor": "spark"}, t=[time]) for time in times})
    assert pq.read_table(io.BytesIO((await read(s3.url))[0]))["t"] == pa.chunked_array([times], pa.timestamp(unit))


@pytest.mark.parametrize(
    ("log", "folder"),
    [("_delta_log/0.json", "k=1/m=2"), ("metadata/v1.metadata.json", "data"), ("metadata/0.metadata.json", "data/k=1")],
)
async def test_a_folder_of_a_table_with_a_log_is_refused(s3, log, folder):
    fill(s3, {f"{folder}/a.parquet": ONE, "metadata/notes.txt": "no log"})
    assert await read(f"{s3.url}/{folder}") == (ONE, "parquet")
    fill(s3, {log: "{}"})
    with pytest.raises(InvalidArgument, match="may hold deleted"):
        await read(f"{s3.url}/{folder}")


def test_a_message_has_the_whole_key_but_no_login():
    assert target_of("s3://data/to=a@b.org/run#1.csv").name == "s3://data/to=a@b.org/run#1.csv"
    assert target_of("s3://id:se/cret@data/a.csv").name == "s3://data/a.csv"


@pytest.mark.parametrize(
    ("objects", "joined"),
    [
        (
            {"a.csv": "x,y\r\n1,2", "b.csv.gz": gzip.compress(b"\xef\xbb\xbfx,y\n3,4\n"), "c.csv": "x,y\n"},
            "x,y\n1,2\n3,4\n",
        ),
        ({"a.csv": "1,2\n", "b.csv": "3,\n"}, "1,2\n3,\n"),
        (
            {"k=a;b/a.csv": 'x;t\n1;"two\nlines"\n2;5" disk\n', "k=c/a.csv": 'x;t\n3;"a \\"b\n"\n'},
            'x;t;k\n1;"two\nlines";"a;b"\n2;5" disk;"a;b"\n3;"a \\"b\n";c\n',
        ),
        ({"a.csv": 'x,t\r\n1,"a\r\nb"\r\n', "b.csv": 'x,t\n2,"C:\\"\n'}, 'x,t\n1,"a\r\nb"\n2,"C:\\"\n'),
        ({"k=1/a.csv": "k,x\n1,2\n"}, "k,x\n1,2\n"),
        ({"a.jsonl": "[1]", "b.jsonl.gz": gzip.compress(b"[2]\n\n")}, "[1]\n[2]\n"),
        (
            {"k=1/a.json": '{"x": 1}\n{}\n', "k=2/firehose.gz": gzip.compress(b'{"k": 2, "x": 3}')},
            '{"x": 1, "k": 1}\n{"k": 1}\n{"k": 2, "x": 3}\n',
        ),
    ],
)
async def test_text_parts_are_joined_with_their_cells_unchanged(s3, objects, joined):
    fill(s3, objects)
    assert (await read(s3.url + "/"))[0].decode() == joined


ONE = parquet(x=[1])


@pytest.mark.parametrize(
    ("objects", "message"),
    [
        ({"a.parquet": ONE, "b.parquet": parquet(x=[1], y=[2])}, "only one of s3://.*a.parquet and s3://.* has y"),
        ({"a.parquet": ONE, "b.parquet": parquet(x=["1"])}, "'x' is string in s3://.*b.parquet"),
        ({"a.parquet": parquet(x=[2**53 + 1]), "b.parquet": parquet(x=[0.5])}, "a.parquet cannot be read"),
        ({"a.parquet": ONE, "b.parquet": ONE[:-9]}, "b.parquet cannot be read"),
        ({"a.parquet": ONE, "b.csv": "x\n1\n"}, "several formats"),
        ({"a.parquet": ONE, "notes": "text"}, "notes is not an input"),
        ({"k=1/a.parquet": ONE, "b.parquet": ONE}, "name different columns"),
        ({"a.parquet": ONE, "_delta_log/0.json": "{}"}, "Delta Lake"),
        ({"a.parquet": ONE, "_temporary/0/b.parquet": ONE}, "still being written"),
        ({"_SUCCESS": "{}"}, "only empty and hidden"),
        ({"a.npy": "a", "b.npy": "b"}, "give one object"),
        ({"a.csv": "x,y\n1,2\n", "b.csv": "y,x\n2,1\n"}, "begin with different lines"),
        ({"a.csv": "1,a\n", "b.csv": "2,b\n"}, "with a header"),
        ({"a.csv": "0,1\n5,6\n", "b.csv": "0,1\n7,8\n"}, "may not be a header"),
        ({"a.csv": "report\nx,y\n1,2\n", "b.csv": "report\ny,x\n2,1\n"}, "may not be a header"),
        ({"k=1/a.csv": "1,2\n", "k=2/a.csv": "3,4\n"}, "has no header"),
        ({"a.csv": 'x,y\n1,"2', "b.csv": 'x,y\n3,4\n5,6"\n'}, "a.csv has a quotation mark that is never closed"),
        ({"a.csv": '"x\n1",y\n1,2\n', "b.csv": '"x\n2",z\n3,4\n'}, "has a line break"),
        ({"a.csv": "x\n1\n", "b.csv.gz": gzip.compress(b"x\n2\n3\n4\n")[:-6]}, "b.csv.gz is truncated"),
        ({"a.json": "[\n1\n]", "b.json": "[2]"}, "not a JSON object"),
    ],
)
async def test_parts_that_could_be_misread_are_refused(s3, objects, message):
    fill(s3, objects)
    with pytest.raises((InvalidArgument, NotReady), match=message):
        await read(s3.url)


async def test_images_become_a_folder_with_the_names_of_their_keys(s3, s3_server):
    fill(s3, {"cats/_DSC1.jpg": "a", "b é%20.png": "b", "labels.csv": "x", ".DS_Store": "x", "_SUCCESS": ""})
    s3_server.make_folder(f"{s3.prefix}/empty")
    with await open_input(Source(s3.url), any_files=False) as folder:
        names = {str(path.relative_to(folder)) for path in Path(folder).rglob("*.*")}
    assert names == {"cats/_DSC1.jpg", "b é%20.png", "labels.csv"}


@pytest.mark.parametrize("name", ["../out", "a/../../out", "/out", "a/./b", "x" * 300, "taken", "taken/a"])
async def test_no_key_leaves_the_folder_or_replaces_a_file(s3, tmp_path, name):
    (folder := tmp_path / "folder").mkdir()
    (folder / "taken").write_text("mine")
    with pytest.raises(InvalidArgument):
        await downloads.Download(open_bucket(s3.url)).to_folder({name: Object("k", 0, "")}, folder)
    assert [path.read_text() for path in tmp_path.rglob("*") if path.is_file()] == ["mine"]


async def test_a_public_bucket_needs_no_credentials(s3, s3_server, monkeypatch):
    s3_server.store(seaweed.PUBLIC_BUCKET).put("a.csv", b"x\n1\n")
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    assert await read(f"s3a://{seaweed.PUBLIC_BUCKET}/a.csv") == (b"x\n1\n", "csv")
    with pytest.raises(PermissionDenied, match=r"with no credentials.*set AWS_PROFILE"):
        await read(f"{s3.url}/a.csv")


async def test_what_changes_while_it_is_read_gives_an_error(s3, monkeypatch):
    monkeypatch.setattr(downloads, "RANGE_BYTES", 2)
    monkeypatch.setattr(downloads, "REQUESTS", 1)
    fill(s3, {"a.csv": "x\n1\n", "b.csv": "x\n2\n"})
    with pytest.raises(Conflict, match=r"a.csv: it was replaced"):
        await read(f"{s3.url}/a.csv", lambda *_: fill(s3, {"a.csv": "y\n3\n"}))
    with pytest.raises(Conflict, match="changed while they were read"):
        await read(s3.url, lambda *_: fill(s3, {"c.csv": "x\n4\n"}))


async def test_a_read_resumes_after_a_broken_connection_and_fails_without_a_server(s3, line, monkeypatch):
    content, breaks = random.Random(0).randbytes(MIB), [True]
    fill(s3, {"a.npy": content})
    line.on_bytes = lambda count: count > MIB // 2 and breaks and breaks.pop()
    with monkeypatch.context() as patient:
        patient.setattr(buckets, "RETRY_S", 20)
        assert (await read(f"{s3.url}/a.npy"))[0] == content
    assert not breaks
    line.count, line.on_bytes = 0, lambda count: count > MIB // 2
    with pytest.raises(Unavailable, match=r"a.npy: http://127.0.0.1.* is not available"):
        await read(f"{s3.url}/a.npy")


@pytest.mark.parametrize("fault", ["cancelled", "unreadable", "server gone"])
async def test_a_failed_write_leaves_the_old_object_and_no_upload(s3, s3_server, line, monkeypatch, fault):
    class File(io.BytesIO):
        def read(self, size):
            if self.tell() and fault == "cancelled":
                loop.call_soon_threadsafe(task.cancel)
            if self.tell() and fault == "unreadable":
                raise OSError("the disk has failed")
            return super().read(size)

    monkeypatch.setattr("idunno.plugins.connectors.s3.store.PART_BYTES", 5 * MIB)
    fill(s3, {"out": "old"})
    line.on_bytes = lambda count: fault == "server gone" and count > MIB
    loop, before = asyncio.get_running_loop(), s3_server.uploads()
    task = asyncio.create_task(open_bucket(f"{s3.url}/out").upload(File(bytes(40 * MIB)), None))
    with pytest.raises({"cancelled": asyncio.CancelledError, "unreadable": OSError}.get(fault, Unavailable)):
        await task
    assert s3.store.get("out").bytes() == b"old"
    assert fault == "server gone" or s3_server.uploads() == before


async def test_a_large_result_is_uploaded_in_parts_with_progress(s3):
    content, seen = random.Random(0).randbytes(9 * MIB), []
    await open_bucket(f"{s3.url}/out").upload(io.BytesIO(content), lambda *both: seen.append(both))
    assert s3.store.get("out").bytes() == content
    assert seen == [(0, 9 * MIB), (8 * MIB, 9 * MIB), (9 * MIB, 9 * MIB)]


async def test_a_target_is_checked_without_changing_anything(s3, s3_server, monkeypatch):
    fill(s3, {"in/a.csv": "x\n1\n"})
    before = s3_server.uploads()
    await target_of(f"{s3.url}/in.csv").check(source=source_of(f"{s3.url}/in"))
    assert (len(s3.store.list().collect()), s3_server.uploads()) == (1, before)
    for key, source, message in [
        ("in/a.csv", "in/a.csv", "overwrite the input"),
        ("in/new/b.csv", "in/", "part of the input"),
        ("in", "other", "is a prefix"),
        ("out/", "in", "name it"),
        ("out.csv.gz", "in", "not compressed"),
    ]:
        with pytest.raises(InvalidArgument, match=message):
            await target_of(f"{s3.url}/{key}").check(source=source_of(f"{s3.url}/{source}"))
    with pytest.raises(NotFound, match="no bucket missing"):
        await target_of("s3://missing/out.csv").check()
    for name, value in s3_server.reader().items():
        monkeypatch.setenv(name, value)
    with pytest.raises(PermissionDenied, match="cannot write"):
        await target_of(f"{s3.url}/out.csv").check()


def test_a_url_that_jobs_cannot_use_says_what_to_do(monkeypatch):
    for make in (source_of, target_of):
        with pytest.raises(InvalidArgument, match="cannot use gs://"):
            make("gs://data/a.csv")
        with pytest.raises(InvalidArgument, match="idunno stream add"):
            make("kafka://127.0.0.1/topic")
        assert make(Path("s3://data/a.csv")) is None
    with pytest.raises(InvalidArgument, match="needs a database"):
        source_of("s3://data/a.csv", query="select 1")
    with pytest.raises(InvalidArgument, match="needs a database"):
        target_of("a.csv", table="scores")
    monkeypatch.setattr(registry.Connector, "is_installed", lambda self: False)
    with pytest.raises(InvalidArgument, match=r"pip install 'idunno\[s3\]'"):
        source_of("s3://data/a.csv")


def fetched_model(url, progress):
    return fetched(None, Resolved(url), "", Choices(), progress, ProjectOptions())


async def test_a_model_file_takes_its_side_files_and_nothing_else(s3):
    script = "import helper\ndef predict(batch): return open('tables/a.json')"
    side = {"helper.py": "'words.txt'", "words.txt": "w", "tables/a.json": "{}", "dog.pkl": "p", "names.txt": "a\nb"}
    fill(s3, {"dog.py": script, "dog.toml": 'labels = "names.txt"', **side, "cat.py": "x" * 9999})
    totals = []
    async with fetched_model(f"{s3.url}/dog.py", lambda _, total: totals.append(total)) as found:
        assert {file.name for file in found.local} == {"dog.py", "model.toml", *side}
    assert max(totals) < 9999
    assert not found.local[0].path.exists()


async def test_an_onnx_model_takes_its_weights(s3, tmp_path):
    import onnx

    from idunno.models.examples import example_or_path

    model = onnx.load(example_or_path("example:iris"))
    model.graph.initializer.append(onnx.helper.make_tensor("w", onnx.TensorProto.FLOAT, [1], bytes(4), raw=True))
    onnx.save(model, tmp_path / "a.onnx", save_as_external_data=True, location="weights.bin", size_threshold=0)
    fill(s3, {"a.onnx": (tmp_path / "a.onnx").read_bytes()})
    with pytest.raises(InvalidArgument, match=f"{s3.url}/a.onnx keeps its weights in weights.bin"):
        async with fetched_model(f"{s3.url}/a.onnx", None):
            pass
    fill(s3, {"weights.bin": (tmp_path / "weights.bin").read_bytes()})
    for url in (f"{s3.url}/a.onnx", s3.url):
        async with fetched_model(url, None) as found:
            assert [file.name for file in found.local] == ["a.onnx", "weights.bin"]
