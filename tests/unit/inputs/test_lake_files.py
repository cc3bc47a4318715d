"""Files as Spark, Hive and Iceberg write them, read as the tasks of a job do."""

from __future__ import annotations

import base64
import csv
import io
import json
import random
import time
from datetime import UTC, datetime

import pyarrow as pa
import pyarrow.parquet as pq
import pyarrow.parquet.encryption as encryption
import pytest

from idunno.base.errors import InvalidArgument
from idunno.client.buckets.parquet_parts import merge_parquet
from idunno.client.buckets.text_parts import merge_csv, merge_json_lines
from idunno.formats.table_parts import parts_of
from idunno.inputs.common import record_file
from idunno.inputs.common.rows import Budget, Chunk
from idunno.inputs.formats import open_bytes
from idunno.models.options import NO_OPTIONS, Options
from idunno.models.signature import Signature, TensorSpec
from tests.support.frames import FRAME, planned, read_all, rows_of
from tests.support.tables import TEXT, port, signature

XY = signature(port((None, 2), name="input", columns=("x", "y")))
XY_FRAME = Signature("python", (TensorSpec("t", "json", (None,), 0, "columns", columns=("x", "y")),), (), typed=True)
DICTS = Signature("python", (TensorSpec("rows", "json", (None,), 0),), ())
KEEP_ALL = Options(keep_all=True)


@pytest.fixture
def path(tmp_path, monkeypatch):
    monkeypatch.setattr(record_file, "PART_BYTES", 3_000)
    return tmp_path / "input"


def rows(path, content, model=XY, options=NO_OPTIONS):
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return rows_of(read_all(path, model, options, step=333), model)


def lines(records):
    return "".join(json.dumps(record) + "\n" for record in records)


def zstd(text):
    return pa.compress(text.encode(), "zstd", asbytes=True)


def parquet(columns, **settings):
    pq.write_table(pa.table(columns), file := io.BytesIO(), **settings)
    return file.getvalue()


def merged(folder, files, merge, *arguments):
    for name, content in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_bytes(content)
    list(merge(parts_of("s3://b/", folder, list(files)), file := io.BytesIO(), *arguments))
    return file.getvalue()


@pytest.mark.slow
@pytest.mark.parametrize("write", [lines, json.dumps])
@pytest.mark.parametrize("model", [XY, XY_FRAME])
@pytest.mark.parametrize("options", [NO_OPTIONS, KEEP_ALL, Options(keep=("coupon",))])
def test_omitted_fields_are_null_however_late_they_first_occur(path, write, model, options):
    sparse = [{"x": 1.5}] * 1100 + [{"x": 1.5, "y": 2.5}, {"x": 0.5, "coupon": "A"}, {}]
    full = [dict.fromkeys(("x", "y", "coupon")) | record for record in sparse]
    assert rows(path, write(sparse), model, options) == rows(path, write(full), model, options)


def test_a_misspelt_field_is_no_null(path):
    with pytest.raises(InvalidArgument, match="no column y"):
        rows(path, lines([{"x": 1}] * 1100))
    assert "has the fields" in rows(path, lines([{"x": 1, "y": 2}] * 1100 + [{"x": 1, "y2": 2}]))[-1]


@pytest.mark.slow
@pytest.mark.parametrize("model", [XY, XY_FRAME])
@pytest.mark.parametrize("odd", [{"x": 3, "y": 4}, {"X": 3, "Y2": 4}, {"X": 3, "Y": 4, "input": "a"}, {"error": "a"}])
def test_keeping_late_fields_changes_nothing_for_the_model(path, model, odd):
    content = lines([{"X": 1, "Y": 2}] * 1100 + [odd])
    for plain, kept in zip(rows(path, content, model), rows(path, content, model, KEEP_ALL), strict=True):
        assert kept.startswith(plain.removesuffix("None)"))


@pytest.mark.slow
@pytest.mark.parametrize("model", [XY, XY_FRAME])
def test_a_field_in_two_spellings_is_no_null(path, model):
    assert len(set(rows(path, lines([{"X": 1, "y": 2}, {"x": 1, "y": 2}] * 550), model))) == 1


def test_keys_that_are_ids_are_not_all_kept(path):
    with pytest.raises(InvalidArgument, match="--keep"):
        rows(path, lines([{"x": 1, "y": 2}] * 1000 + [{f"id{at}": 1} for at in range(1001)]), XY, KEEP_ALL)


@pytest.mark.parametrize("before", [5, 1500])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
@pytest.mark.sampled
def test_escaped_quotation_marks_are_read_wherever_they_begin(path, before, end):
    odd = [
        'said "no" twice',
        'a screen of 32"',
        ", and so on",
        '"',
        'a\\b "c"',
        'one "1" and\ntwo "2"',
        '",',
        "C:\\temp",
    ]
    texts = [*["plain"] * before, *odd, *["plain"] * 1000, *odd]
    cells = [
        '"' + one.replace("\\", "\\\\").replace('"', '\\"') + '"' if {'"', ","} & set(one) else one for one in texts
    ]
    content = f"text,id{end}" + "".join(f"{cell},{at}{end}" for at, cell in enumerate(cells))
    assert rows(path, content, TEXT) == rows(path, lines({"text": text} for text in texts), TEXT)


def test_a_late_backslash_that_escapes_nothing_stays(path):
    content = "id,text\n" + '1,"a \\"b\\""\n' * 1000 + "2,\\N\n"
    assert rows(path, content, TEXT)[-1] == repr((("\\N",), None))


def test_late_backslashes_in_the_usual_quoting_are_text(path):
    rng, file = random.Random(0), io.StringIO()
    texts = ["plain"] * 1100 + ["".join(rng.choices('a\\",', k=6)) for _ in range(500)]
    csv.writer(file).writerows([("id", "text"), *enumerate(texts)])
    assert rows(path, file.getvalue(), TEXT) == rows(path, lines({"text": text} for text in texts), TEXT)


@pytest.mark.parametrize("model", [XY, XY_FRAME, FRAME, DICTS, TEXT])
@pytest.mark.parametrize(("separator", "encoding"), [(",", "utf-8-sig"), ("\t", "utf-16")])
@pytest.mark.sampled
def test_given_names_act_as_a_header(path, model, separator, encoding):
    header, body = "id,y,x,text\r\n", "007,1,2,a b c d\r\n008,3,4,e f g h\r\n"
    expected = rows(path, header + body, model, Options(keep=("id",)))
    for content in (body, header + body):
        saved = content.replace(",", separator).encode(encoding)
        assert rows(path, saved, model, Options(keep=("id",), names=("id", "y", "x", "text"))) == expected


@pytest.mark.parametrize("content", ["1,2,3\n4,5,6\n", "1\n2\n", '{"x": 1, "y": 2}\n'])
def test_names_that_do_not_fit_are_refused(path, content):
    with pytest.raises(InvalidArgument, match="--names"):
        rows(path, content, XY, Options(names=("x", "y")))


def test_parts_below_a_prefix_get_the_given_names(path):
    files, names = {"x=1/a.csv": b"id,y\na,2\n", "x=3/b.csv.zst": zstd("b,4\n")}, ("id", "y")
    content = merged(path.parent, files, merge_csv, names)
    assert rows(path, content, XY, Options(names=names)) == rows(path, "x,y\n1,2\n3,4\n")
    with pytest.raises(InvalidArgument, match="--names"):
        merged(path.parent, {"a.csv": b"y,id\n2,a\n"}, merge_csv, names)


@pytest.mark.parametrize(
    "records",
    [
        ['1,"a\\""\n7,b"', "2,c"],  # the standard, with a backslash before a doubled mark
        ['1,"a \\"b\n7,c"', '2,"5\\""', "3,d"],  # Spark's escapes
        ['1,"C:\\"', '2,"two\nlines"', '3,5" disk'],
    ],
)
def test_a_folders_cell_goes_after_a_whole_record(tmp_path, records):
    content = "".join(f"{record}\n" for record in ("x,t", *records)).encode()
    expected = "x,t,k\n" + "".join(f"{record},9\n" for record in records)
    assert merged(tmp_path, {"k=9/a.csv": content}, merge_csv).decode() == expected


def test_a_folders_cell_is_added_to_sparks_records_in_linear_time(tmp_path):
    record = '1,"said \\"yes\\", and left,"'  # without escapes, its last mark would open a cell
    started_s = time.process_time()
    content = merged(tmp_path, {"k=9/a.csv": ("x,t\n" + f"{record}\n" * 10_000).encode()}, merge_csv)
    assert time.process_time() - started_s < 10  # a search to the end for each record takes a minute
    assert content.decode() == "x,t,k\n" + f"{record},9\n" * 10_000


@pytest.mark.parametrize("step", [1, -1])
def test_parts_below_a_prefix_may_have_other_zones_but_not_none(tmp_path, step):
    noon = datetime(2026, 3, 1, 12, tzinfo=UTC)

    def part(zone, **options):
        return parquet({"at": pa.array([[noon]], pa.list_(pa.timestamp("us", zone)))}, **options)

    parts = [part("UTC", use_deprecated_int96_timestamps=True), part("Europe/Berlin"), part("+00:00")][::step]
    files = {f"{at}.parquet": content for at, content in enumerate(parts)}
    assert pq.read_table(io.BytesIO(merged(tmp_path, files, merge_parquet)))["at"].to_pylist() == [[noon]] * 3
    with pytest.raises(InvalidArgument, match="one type"):
        merged(tmp_path, files | {"9.parquet": part(None)}, merge_parquet)


def test_all_frames_of_zstd_are_read_and_a_truncated_one_is_refused(path):
    text = "x,y\n" + "".join(f"{at},1.5\n" for at in range(3000))
    content = zstd(text[:9999]) + zstd("") + zstd(text[9999:])
    assert rows(path, content) == rows(path, text)
    with pytest.raises(InvalidArgument, match="truncated"):
        rows(path, content[:-2])


def test_zstd_below_a_prefix_needs_no_suffix(tmp_path):
    text = lines({"x": random.Random(at).randbytes(999).hex()} for at in range(300))
    assert merged(tmp_path, {"a": zstd(text)}, merge_json_lines) == text.encode()


class Keys(encryption.KmsClient):
    def wrap_key(self, key, name):
        return base64.b64encode(key)


def encrypted(*, plaintext_footer):
    settings = encryption.EncryptionConfiguration("f", column_keys={"k": ["email"]}, plaintext_footer=plaintext_footer)
    factory = encryption.CryptoFactory(lambda _: Keys())
    properties = factory.file_encryption_properties(encryption.KmsConnectionConfig(), settings)
    return parquet({"email": ["a"], "x": [1.0], "y": [2.0]}, encryption_properties=properties)


def test_encryption_matters_only_for_what_is_read(path):
    content = encrypted(plaintext_footer=True)
    assert rows(path, content) == rows(path, "x,y\n1,2\n")
    with pytest.raises(InvalidArgument, match="'email' is encrypted"):
        rows(path, content, XY, KEEP_ALL)
    with pytest.raises(InvalidArgument, match="'email' is encrypted"):
        merged(path.parent, {"a.parquet": content}, merge_parquet)
    with pytest.raises(InvalidArgument, match="is encrypted"):
        rows(path, encrypted(plaintext_footer=False))


def test_a_damaged_page_is_found_by_its_checksum(path):
    content = parquet({"text": ["right"]}, compression="none", write_page_checksum=True)
    with pytest.raises(InvalidArgument, match="checksum"):
        rows(path, content.replace(b"right", b"wrong"), TEXT)


@pytest.mark.parametrize(("model", "kind"), [(DICTS, "timestamp[ms]"), (DICTS, "date64"), (FRAME, "date64")])
def test_a_time_that_python_lacks_is_an_error_of_the_input(path, model, kind):
    with pytest.raises(InvalidArgument, match="9999"):
        rows(path, parquet({"at": pa.array([864 * 10**12], kind)}), model)


@pytest.mark.parametrize("step", [1, 3])
def test_the_year_9999_is_kept_from_int96(path, step):
    times = [datetime(2026, 1, 1), datetime(9999, 12, 31), None]
    columns = {"x": [1.0] * 3, "y": [2.0] * 3, "until": times}
    path.write_bytes(parquet(columns, use_deprecated_int96_timestamps=True, row_group_size=1))
    assert Chunk.joined(read_all(path, XY, KEEP_ALL, step=step)).kept["until"].to_pylist() == times


@pytest.mark.parametrize("model", [XY, XY_FRAME])
@pytest.mark.parametrize("year", [2026, 9999])
def test_int96_that_loses_its_nanoseconds_has_a_note(model, year):
    content = parquet({"x": [1.0], "y": [2.0], "until": [datetime(year, 1, 1)]}, use_deprecated_int96_timestamps=True)
    with open_bytes(content, "parquet", model, KEEP_ALL) as reader:
        reader.read(0, 1, Budget())
        assert reader.note.count("nanoseconds") == (year == 9999)


def test_orc_and_vectors_of_spark_are_refused_by_name(path):
    with pytest.raises(InvalidArgument, match="ORC"):
        rows(path, b"ORC\x0a\x06\x12\x04\x08\x01\x50\0")
    vectors = {"features": [{"type": 0, "size": 2, "indices": [1], "values": [1.5]}]}
    for model in (XY, signature(port((None, 2), name="features"))):
        with pytest.raises(InvalidArgument, match="vector_to_array"):
            rows(path, parquet(vectors), model)
    assert rows(path, parquet(vectors | {"x": [1], "y": [2]})) == rows(path, "x,y\n1,2\n")


def test_files_of_iceberg_get_a_note(path):
    fields = [pa.field(name, pa.float64(), metadata={"PARQUET:field_id": str(at)}) for at, name in enumerate("xy", 1)]
    content = parquet(pa.table([[1.0], [2.0]], schema=pa.schema(fields)))
    for stored in (content, merged(path.parent, {"day=1/a.parquet": content}, merge_parquet)):
        path.write_bytes(stored)
        assert "Iceberg" in planned(path, XY)[2]
    writer = pq.read_metadata(io.BytesIO(content)).created_by.encode()
    for old in (b"parquet-cpp version 1.5.1", b"parquet-cpp-arrow version 4.0.1"):
        path.write_bytes(content.replace(writer, old.ljust(len(writer))))
        assert not planned(path, XY)[2]
