from __future__ import annotations

import asyncio
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pyarrow as pa
import pytest

from idunno.base.errors import Conflict, DeadlineExceeded, InvalidArgument, ModelFailed, TooLarge
from idunno.client.jobs.connectors import Target
from idunno.inputs.tables.kept import of_text
from idunno.models.results import Block
from idunno.plugins.connectors.postgres.core.columns import SOURCE_TYPE
from tests.connectors.postgres.support import block, read, write

pytestmark = pytest.mark.slow
BAD = ValueError("bad row")
ALL = "SELECT * FROM scores ORDER BY 1"


async def test_a_second_run_updates_rows_and_leaves_nothing_stale(db):
    await write(db.url, block({"id": [1, 2, 3]}, [0.5, BAD, 0.25]))
    assert db.rows(ALL) == [(1, 0.5, None), (2, None, "bad row"), (3, 0.25, None)]
    await write(db.url, block({"id": [2, 4]}, [1.5, 2.5]))
    await write(db.url, block({"id": [1]}, [BAD]), block({"id": [4]}, [3.5]))
    assert db.rows(ALL) == [(1, None, "bad row"), (2, 1.5, None), (3, 0.25, None), (4, 3.5, None)]


async def test_keys_from_a_query_keep_their_types_and_join_back(db):
    db.run(
        """CREATE TYPE mood AS ENUM ('sad');
        CREATE TABLE source AS SELECT gen_random_uuid() AS a, 123456789012345678901.50 AS b, 9007199254740993 AS c,
            7::smallint AS d, 'sad'::mood AS e, 'x'::char(3) AS f, now() AS g, localtimestamp AS h, current_date AS i,
            '127.0.0.1'::inet AS j, '\\x00'::bytea AS k, '{{1},{2}}'::int[] AS l, 0.1::real AS m, localtime AS n"""
    )
    kept = await read(db.url, "SELECT * FROM source", keep=tuple(db.types("source")))
    for output in (1, 2):
        await write(db.url, block(kept, [output]))
    assert db.types("scores") == db.types("source") | {"output": "bigint", "error": "text"}
    assert db.rows("SELECT output FROM source NATURAL JOIN scores") == [(2,)]


async def test_keys_from_files_get_fitting_types(db):
    columns = {
        "numeric": pa.array([2**64 - 1], pa.uint64()),
        "bigint": pa.array([7], pa.uint8()),
        "text": pa.array(["a"], pa.large_string()).dictionary_encode(),
        "date": pa.array([date(2026, 3, 4)]),
        "time without time zone": pa.array([time(10, 30)]),
        "timestamp with time zone": pa.array([datetime(2026, 3, 4, tzinfo=UTC)], pa.timestamp("ns", "+02:00")),
    }
    await write(db.url, block(columns | {"price": [Decimal("1.10")]}, [1]))
    assert db.types("scores") == {name: name for name in columns} | {
        "price": "numeric",
        "output": "bigint",
        "error": "text",
    }
    values = (str(2**64 - 1), 7, "a", date(2026, 3, 4), time(10, 30), datetime(2026, 3, 4, tzinfo=UTC), "1.10", 1, None)
    assert db.rows(ALL) == [values]
    await write(db.url, block(of_text({"id": ["17"], "zip": ["00017"], "part": ["1.10"]}), [1]), table="csv")
    assert db.rows("SELECT id, zip, part FROM csv") == [(17, "00017", "1.10")]


async def test_an_identity_key_takes_the_kept_values(db):
    db.run("CREATE TABLE scores (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, output float8, error text)")
    await write(db.url, block({"id": [7, 8]}, [0.5, 1.5]))
    await write(db.url, block({"id": [8]}, [2.5]))
    assert db.rows(ALL) == [(7, 0.5, None), (8, 2.5, None)]


@pytest.mark.parametrize("generated", ["AS IDENTITY", "AS (id * 2) STORED"])
async def test_a_kept_column_that_the_table_generates_is_left_to_it(db, generated):
    db.run(f"CREATE TABLE scores (id int PRIMARY KEY, n int GENERATED ALWAYS {generated}, output float8, error text)")
    for output in (0.5, 1.5):
        await write(db.url, block({"id": [7], "n": [14]}, [output]))
    assert db.rows(ALL) == [(7, 14, 1.5, None)]


async def test_an_existing_table_decides_the_key_and_keeps_its_other_columns(db):
    db.run(
        """CREATE TABLE scores (n serial PRIMARY KEY, id int, name varchar(9), output numeric, error text, seen bool,
            UNIQUE (id) INCLUDE (seen));
        INSERT INTO scores (id, name, seen) VALUES (1, 'old', true)"""
    )
    [note] = await write(db.url, block(of_text({"id": ["1", "2"], "name": ["new", ""]}), [0.1, 2]))
    assert "keep their values: n, seen" in note
    assert db.rows("SELECT id, name, output, seen FROM scores ORDER BY id") == [
        (1, "new", "0.1", True),
        (2, None, "2", None),
    ]


@pytest.mark.parametrize(
    ("blocks", "error", "why"),
    [
        ([block({"id": ["a", "b"]}, [2, 2]), block({"id": ["b"]}, [3])], InvalidArgument, "is 'b' in 2 rows"),
        ([block({"id": ["a", None]}, [2, 2])], InvalidArgument, "has a missing value"),
        ([block({"id": ["a", "b\0"]}, [2, 2])], InvalidArgument, 'kept column "id" has the character NUL'),
        ([block({"id": ["a"]}, [2]), Block(1, 1, errors={0: "cancelled"})], ModelFailed, "1 of 2 rows have no key"),
        ([block({"id": ["a"]}, [BAD])], ModelFailed, "no row succeeded.*bad row"),
        ([block({"id": ["a"]}, [0.7])], InvalidArgument, 'type integer: "0.7"'),
        ([block({"id": ["a", "a longer one"]}, [2, 2])], InvalidArgument, "too long"),
        ([block({"id": ["a", "b"]}, [2, -1])], Conflict, "check constraint"),
        ([block({"id": ["a"]}, [{"label": "x"}])], InvalidArgument, 'ALTER TABLE "scores" ADD "label" text'),
        ([block({"other": ["a"]}, [2])], InvalidArgument, 'keep "id", or run ALTER TABLE "scores" ADD UNIQUE'),
        ([block({"id": ["a"]}, [dict.fromkeys(range(1600), 1)])], TooLarge, "1,602 columns"),
    ],
)
async def test_a_write_that_cannot_be_right_changes_nothing(db, blocks, error, why):
    db.run("CREATE TABLE scores (id varchar(1) UNIQUE, output int CHECK (output > 0), error text)")
    db.run("INSERT INTO scores VALUES ('a', 1)")
    with pytest.raises(error, match=why):
        await write(db.url, *blocks)
    assert db.rows(ALL) == [("a", 1, None)]


async def test_no_table_is_created_without_a_usable_key(db):
    for attributes, why in [
        ({"wants_kept": False}, "needs a key"),
        ({"keeps_all": True}, "all columns"),
        ({}, "2 rows"),
    ]:
        with pytest.raises(InvalidArgument, match=why):
            await write(db.url, block({"id": [1, 1]}, [1, 2]), **attributes)
    assert db.types("scores") == {}


async def test_the_target_is_checked_before_the_job(db):
    db.run("CREATE TABLE scores (id int); CREATE UNIQUE INDEX ON scores (id) WHERE id > 0")
    for table, keep, why in [
        ("scores", ["id"], "no primary key or unique constraint"),
        ("new", [], "needs a key"),
        ("missing.new", ["id"], 'schema "missing" does not exist'),
        ("pg_temp.new", ["id"], "belong to PostgreSQL"),
        ("a.b.c", ["id"], "is no table"),
        ("é" * 32, ["id"], "more than 63 bytes"),
    ]:
        with pytest.raises(InvalidArgument, match=why):
            await Target(db.url, table).check(keep=keep)
    db.run("ALTER TABLE scores ADD PRIMARY KEY (id)")
    await Target(db.url, "scores").check(keep=["ID"])


async def test_names_and_values_stay_what_they_are(db):
    odd = """x"); DROP TABLE t; --$1 %s \\ \'"""
    outputs = {odd: odd, "Label": "a\0b", "label": "", "xmin": 1, "é" * 40 + "a": 2, "é" * 40 + "b": 3, "": 4, "\0": 5}
    kept = pa.table([[odd]], pa.schema([pa.field("error", pa.string(), metadata={SOURCE_TYPE: odd})]))
    for table in ("public.My Scores", '"My Scores"', '"a.""b"', "x'); DROP TABLE t; --"):
        [note] = await write(db.url, block(kept, [outputs]), table=table)
        assert "NUL" in note
    tables = db.rows("SELECT tablename FROM pg_tables WHERE schemaname = 'public' ORDER BY 1")
    assert tables == [("My Scores",), ('a."b',), ("x'); DROP TABLE t; --",)]
    assert db.rows('SELECT * FROM "My Scores"') == [(odd, odd, "a\ufffdb", "", 1, 2, 3, 4, 5, None)]
    names = list(db.types('"My Scores"'))
    assert [*names[:5], names[-1]] == ["error", odd, "Label", "prediction_label", "xmin_", "prediction_error"]


async def test_an_existing_table_keeps_names_that_differ_only_by_case(db):
    db.run('CREATE TABLE scores ("Label" bigint PRIMARY KEY, label text, error text)')
    await write(db.url, block({"Label": [1]}, [{"label": "yes"}]))
    assert db.rows(ALL) == [(1, "yes", None)]


async def test_long_vectors_are_arrays_and_nested_values_are_json(db):
    vector = [at / 7 for at in range(1700)]
    first = {"vector": vector, "words": ["a\0", None], "boxes": [{"name": "\0 \\u0000"}], "pair": [1, 2]}
    second = {"vector": vector[::-1], "words": [], "boxes": [], "pair": [3, 4]}
    await write(db.url, block({"id": [1, 2, 3]}, [first, BAD, second]))
    assert list(db.types("scores").values())[1:5] == ["double precision[]", "text[]", "jsonb", "bigint"]
    assert db.rows("SELECT vector, words, boxes->0->>'name', pair_1 FROM scores ORDER BY id") == [
        (vector, ["a\ufffd", None], "\ufffd \\u0000", 2),
        (None, None, None, None),
        (vector[::-1], [], None, 4),
    ]


async def test_a_list_goes_into_the_array_that_the_table_has(db):
    await write(db.url, block({"id": [1, 2]}, [{"a": [1], "b": []}, {"a": [], "b": []}]))
    await write(db.url, block({"id": [2]}, [{"a": [2, 3], "b": [0.5]}]))
    await write(db.url, block({"id": [3]}, [{"a": [], "b": [{"c": 1}]}]))
    assert db.rows(ALL) == [(1, [1], "[]", None), (2, [2, 3], "[0.5]", None), (3, [], '[{"c": 1}]', None)]


async def test_runs_at_once_take_turns(db):
    ids = list(range(2000))
    url = f"{db.url}?options=-c%20default_transaction_isolation%3Dserializable"
    await asyncio.gather(*(write(url, block({"id": ids[:: (-1) ** run]}, [run] * 2000)) for run in range(4)))
    assert db.rows("SELECT count(*), count(DISTINCT output) FROM scores") == [(2000, 1)]


async def test_a_write_that_waits_for_a_lock_gives_up(db):
    await write(db.url, block({"id": [1]}, [1]))
    db.run("BEGIN; LOCK scores")
    with pytest.raises(DeadlineExceeded, match="a session that locks scores"):
        await write(db.url, block({"id": [1]}, [2]), timeout_s=0.3)
    db.run("COMMIT; BEGIN; LOCK scores; COMMIT")  # after the write, if it were still there
    assert db.rows(ALL) == [(1, 1, None)]
