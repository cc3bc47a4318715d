"""Delta Lake tables as input and output, against what `deltalake` reads."""

from __future__ import annotations

import json
import uuid
from datetime import UTC, date, datetime
from decimal import Decimal

import numpy as np
import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake

from tests.cluster.datasets.delta_tables import add, commit, delete, field, metadata, protocol, query, struct_of

pytestmark = pytest.mark.cluster


def append(lake, columns, **options):
    write_deltalake(lake.input, pa.table(columns), mode="append", schema_mode="merge", **options)


def scores(lake, version=None):
    return sorted(query(lake.output, version=version)["y"].to_pylist())


def refusal(lake, **options):
    lake.run(state="failed", **options)
    return lake.info.reason


def check_copy(lake):
    """The output has all rows and columns of the input."""
    report = lake.run(format="delta", keep_all=True)
    given, found = (query(folder, "select * from t order by x") for folder in (lake.input, lake.output))
    assert found.select(given.column_names).to_pylist() == given.to_pylist()
    assert found["y"].to_pylist() == [2 * x for x in given["x"].to_pylist()]
    return report


def test_each_run_scores_what_changed_in_one_commit(lake):
    append(lake, {"x": [1, 2, 3], "k": ["a", "a", "b"]}, partition_by="k")
    lake.put("k=a/uncommitted.parquet", {"x": [99]})
    assert [check_copy(lake).scored for _ in range(2)] == [2, 0]
    append(lake, {"x": [4], "k": ["a"]})
    assert check_copy(lake).scored == 1
    DeltaTable(lake.input).delete("x = 1")
    assert check_copy(lake).scored == 1
    DeltaTable(lake.input).optimize.compact()
    assert check_copy(lake).scored == 0
    DeltaTable(lake.input).delete()
    assert check_copy(lake).deleted == 3
    append(lake, {"x": [5], "k": ["c"]})
    check_copy(lake)
    assert [scores(lake, at) for at in range(5)] == [[2, 4, 6], [2, 4, 6, 8], [4, 6, 8], [], [10]]


def test_partitions_keep_their_types(lake):
    values = ["007", "../a b%2F:ö", False, date(2026, 1, 2), Decimal("1.50"), 2.5, datetime(2026, 1, 2, 3, tzinfo=UTC)]
    keys = {f"k{at}": [value, None] for at, value in enumerate([*values, values[-1].replace(tzinfo=None), b"ab"])}
    append(lake, {"x": [1, 2], **keys}, partition_by=list(keys))
    assert lake.run(output="some/", where=["k6=2026-01-02 03:00:00", "k2=false"]).scored == 1
    check_copy(lake)
    DeltaTable(lake.input).delete("x = 1")
    check_copy(lake)


def test_where_leaves_other_partitions_alone_even_after_a_failed_run(lake):
    lake.put("k=1/a.parquet", {"x": [1]})
    lake.put("k=2/a.parquet", {"x": [2]})
    lake.run(format="delta")
    lake.put("k=1/a.parquet", {"x": [10]})
    lake.put("k=2/a.parquet", b"damaged")
    lake.run(format="delta", state="failed")
    assert scores(lake) == [2, 4]
    assert (lake.run(format="delta", where=["k=1"]).scored, scores(lake)) == (0, [4, 20])
    (lake.input / "k=2/a.parquet").unlink()
    assert (lake.run(format="delta").scored, scores(lake)) == (0, [20])


def test_where_selects_partitions_of_the_log(lake):
    mapped = {"delta.columnMapping.mode": "name"}
    write_deltalake(lake.input, pa.table({"x": [1, 2], "z": [10, 20]}), partition_by="z", configuration=mapped)
    lake.run(where=["z>15"])
    assert lake.table()[["z", "y"]].to_numpy().tolist() == [[20, 24]]


def test_deleted_rows_are_not_scored(lake):
    added = add(lake.input, "a.parquet", {"x": np.arange(150_000)}, row_group_size=20_000)
    commit(lake.input, protocol("deletionVectors"), metadata(field("x")), added)
    for rows in ([*range(45_000), *range(70_000, 130_000, 3), 140_000, 149_999], range(19_000, 61_000), [3, 7]):
        added = delete(lake.input, added, rows, inline=len(rows) == 2)
        lake.run(batch_size=45_000)
        left, found = sorted(query(lake.input)["x"].to_pylist()), lake.table()
        assert list(found.row) == list(found.y // 2) == left
        assert len(left) == 150_000 - len(rows)
    added = delete(lake.input, added, range(150_000))
    lake.run()
    assert lake.table().empty
    delete(lake.input, added, [1, 5])
    for vector in lake.input.glob("*.bin"):
        vector.write_bytes(vector.read_bytes()[:-5] + b"wrong")
    assert "deletion vector" in lake.run(state="failed").failed_files[0].error


@pytest.mark.parametrize("mapping", ["name", "id"])
def test_mapped_columns_follow_the_log(lake, mapping):
    def stored(number, kind):
        return pa.field(f"{'c' if mapping == 'name' else 'old'}{number}", kind, True, {"PARQUET:field_id": str(number)})

    def nested(*more):
        item = struct_of(field("a", "long", 4), *more)
        pairs = {"type": "map", "keyType": "string", "valueType": item, "valueContainsNull": True}
        return field("n", {"type": "array", "elementType": pairs, "containsNull": True}, 3)

    inner = pa.list_(pa.map_(pa.string(), pa.struct([stored(4, pa.int64())])))
    schema = pa.schema([stored(1, pa.int32()), stored(2, pa.int64()), stored(3, inner)])
    table = pa.table([[1, 2], [30, 40], [[[("p", (5,)), ("q", None)], None], None]], schema=schema)
    first = metadata(field("x", "integer", 1), field("w", "long", 2), nested(), mapping=mapping)
    commit(lake.input, protocol("columnMapping", "typeWidening"), first, add(lake.input, "Xy/a.parquet", table))
    lake.run(format="delta", keep_all=True)
    assert scores(lake) == [2, 4]
    swapped = field("w", "long", 1), field("x", "long", 2), nested(field("b", "string", 5)), field("new", "double", 6)
    commit(lake.input, metadata(*swapped, mapping=mapping))
    lake.run(format="delta", keep_all=True)
    assert query(lake.output)["new"].type == pa.float64()
    assert query(lake.output, "select w, n, new, y from t").to_pydict() == {
        "w": [1, 2],
        "n": [[[("p", {"a": 5, "b": None}), ("q", None)], None], None],
        "new": [None, None],
        "y": [60, 80],
    }


def test_added_column_is_null_in_old_files_which_are_not_scored_again(lake):
    for name in ("x", "w"):
        (model := lake.folder / name).mkdir()
        (model / "model.py").write_text(
            "import pandas as pd\ndef predict(batch: pd.DataFrame):\n    return {'y': batch.sum(axis=1) * 1.0}"
        )
        (model / "model.toml").write_text(f'batch = true\ncolumns = ["{name}"]')
        lake.client.deploy(f"only-{name}", model)
    append(lake, {"x": [1, 2]})
    lake.run("only-x", format="delta", keep_all=True)
    append(lake, {"x": [3], "w": [7]})
    assert lake.run("only-x", format="delta", keep_all=True).scored == 1
    assert query(lake.output, "select w from t order by x")["w"].to_pylist() == [None, None, 7]
    lake.run("only-w", format="delta")
    assert scores(lake) == [0, 0, 7]
    check_copy(lake)


def test_paths_of_the_log_stay_in_the_locations(lake, tmp_path):
    inside, outside = (add(folder, "a.parquet", {"x": [1]})["add"] for folder in (lake.folder / "source", tmp_path))
    inside["path"] = f"file:{lake.folder}/source/a.parquet"
    commit(lake.input, protocol("deletionVectors"), metadata(field("x")), {"add": inside})
    assert lake.run().scored == 1
    (lake.input / "link").symlink_to(tmp_path)
    paths = (f"file://{tmp_path}/a.parquet", f"{tmp_path}/a.parquet", "%2E%2E/source/a.parquet", "link/a.parquet")
    vector = {"storageType": "p", "pathOrInlineDv": paths[0], "offset": 1, "sizeInBytes": 9, "cardinality": 1}
    for file in (*(outside | {"path": path} for path in paths), inside | {"deletionVector": vector}):
        commit(lake.input, {"remove": inside}, {"add": file})
        assert not lake.run(state="failed").scored
        assert "names" in lake.info.reason or file["path"].startswith("link")
        commit(lake.input, {"remove": file})
    checkpoint = lake.input / f"_delta_log/{10:020}.checkpoint.{uuid.uuid4()}.json"
    checkpoint.write_text(json.dumps({"sidecar": {"path": paths[0]}}))
    assert "outside" in refusal(lake)


def test_what_could_be_misread_is_refused(lake):
    append(lake, {"x": [1], "k": ["a"]}, partition_by="k")
    assert "--where" in refusal(lake, source="in/k=a/")
    assert "--no-delete" in refusal(lake, delete=False)
    (file,) = lake.input.glob("k=a/*")
    assert "deleted rows" in refusal(lake, source=f"in/k=a/{file.name}")
    (lake.folder / "copy.parquet").write_bytes(file.read_bytes())
    lake.run(source="copy.parquet", output="one/")
    assert "inside the Delta table" in refusal(lake, source="one/", output="in/scores/")
    assert "no dataset job has made" in refusal(lake, source="one/", output="in/", format="delta")
    lake.run()
    assert "leave out --format" in refusal(lake, format="delta")
    file.unlink()
    assert "does not exist" in lake.run(state="failed").failed_files[0].error
    assert list(lake.table().y) == [2]
    for feature in ("futureFeature", "variantType", "catalogManaged"):
        commit(lake.input, protocol(feature))
        assert feature in refusal(lake)
    (lake.input / f"_delta_log/{1:020}.json").unlink()
    assert "version 1" in refusal(lake)


def test_commits_of_other_programs_are_never_undone_unasked(lake):
    for name, values in (("a", [1, 2]), ("b", [3])):
        lake.put(f"{name}.parquet", {"x": values})
    lake.run(format="delta")

    def delete_by_vector(table):
        lines = max(lake.output.glob("_delta_log/*.json")).read_text().splitlines()
        commit(lake.output, protocol("deletionVectors"))
        delete(lake.output, json.loads(lines[-1]), [0])

    for change in (lambda table: table.delete("y = 2"), lambda table: table.delete(), delete_by_vector):
        change(DeltaTable(lake.output))
        assert "--all" in refusal(lake, format="delta")
        lake.run(format="delta", all=True)
        assert scores(lake) == [2, 4, 6]
    DeltaTable(lake.output).vacuum(0, dry_run=False, enforce_retention_duration=False, full=True)
    assert lake.run(format="delta").scored == 0
    write_deltalake(lake.output, query(lake.output)[:1], mode="append")
    assert not any(advice in refusal(lake, format="delta") for advice in ("--all", "RESTORE"))
    appended = DeltaTable(lake.output).version()
    lake.run(format="delta", all=True)
    DeltaTable(lake.output).delete("y = 2")
    assert "RESTORE" in refusal(lake, format="delta")
    DeltaTable(lake.output).restore(appended)
    assert not any(advice in refusal(lake, format="delta") for advice in ("--all", "RESTORE"))
    DeltaTable(lake.output).alter.add_constraint({"small": "y < 9"})
    assert "small" in refusal(lake, format="delta", all=True)


def test_checkpoints_replace_the_start_of_both_logs(lake):
    for x in range(11):
        append(lake, {"x": [x]})
        lake.run(format="delta", keep_all=True)
    DeltaTable(lake.input).create_checkpoint()
    for entry in lake.folder.glob("*/_delta_log/*0?.json"):
        entry.unlink()
    append(lake, {"x": [11]})
    (lake.input / f"_delta_log/{11:020}.checkpoint.{1:010}.{2:010}.parquet").write_text("one of two")
    assert check_copy(lake).scored == 1


def test_kept_columns_get_types_that_delta_has_and_may_grow(lake):
    columns = {
        "x": pa.array([1], pa.uint8()),
        "big": pa.array([2**64 - 1], pa.uint64()),
        "zoned": pa.array([1], pa.timestamp("ms", "Asia/Tokyo")),
        "naive": pa.array([1000], pa.timestamp("ns")),
        "pair": pa.array([[1, 2]], pa.list_(pa.uint16(), 2)),
        "a word": pa.array(["a"], pa.large_string()).dictionary_encode(),
        "s": [{"a": 1}],
    }
    add(lake.input, "a.parquet", columns)
    lake.run(format="delta", keep_all=True)
    assert query(lake.output).select(list(columns)).to_pylist() == pa.table(columns).to_pylist()
    add(lake.input, "b.parquet", columns | {"naive": pa.array([1], pa.timestamp("ns"))})
    assert "naive" in refusal(lake, format="delta", keep_all=True, all=True)
    lake.run(format="delta", keep="naive", schema={"naive": "string"})
    lake.run("inverse", format="delta", keep="s")
    add(lake.input, "b.parquet", columns | {"s": [{"a": 2, "b": "late"}]})
    assert lake.run("inverse", format="delta", keep="s").scored == 1
    assert query(lake.output, "select s['b'] as b from t order by s['a']")["b"].to_pylist() == [None, "late"]


def test_groups_of_files_are_replaced(lake):
    for name, text in (("a", b"1"), ("b", b"22"), ("a", b"333")):
        lake.put(f"{name}.txt", text)
        lake.run("length", format="delta")
    assert sorted(query(lake.output)["output"].to_pylist()) == [2, 3]


def test_files_in_the_sidecar_of_a_checkpoint_are_read(lake):
    added = add(lake.input, "a.parquet", {"x": [1]})["add"]
    kind = pa.struct(
        {name: pa.scalar(cell).type if cell else pa.map_("string", "string") for name, cell in added.items()}
    )
    size = add(lake.input, "_delta_log/_sidecars/s.parquet", {"add": pa.array([added], kind)})["add"]["size"]
    sidecar = {"sidecar": {"path": "s.parquet", "sizeInBytes": size, "modificationTime": 1}}
    commit(lake.input, {"checkpointMetadata": {"version": 0}}, protocol("v2Checkpoint"), metadata(field("x")), sidecar)
    (entry,) = lake.input.glob("_delta_log/*.json")
    entry.rename(entry.with_suffix(f".checkpoint.{uuid.uuid4()}.json"))
    commit(lake.input, add(lake.input, "b.parquet", {"x": [2]}))
    assert check_copy(lake).scored == 2
