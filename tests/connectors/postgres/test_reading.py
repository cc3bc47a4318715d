from __future__ import annotations

from datetime import UTC, date, datetime, time

import pyarrow as pa
import pytest

from idunno.base.errors import InvalidArgument
from idunno.models.signature import Signature, TensorSpec
from tests.connectors.postgres.support import read

pytestmark = pytest.mark.slow
UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
VALUES = {
    "1.50::numeric(5, 2)": 1.5,
    "1 / 3.0": 1 / 3,
    "'Infinity'::numeric": float("inf"),
    "0.1::real": 0.1,
    "7::smallint": 7,
    "9007199254740993": 9007199254740993,
    "4000000000::oid": 4_000_000_000,
    "true": True,
    "'é'::char(3)": "é  ",
    "'sad'::mood": "sad",
    "2.5::price": 2.5,
    f"'{UUID}'::uuid": UUID,
    "date '2026-03-04'": date(2026, 3, 4),
    "time '10:30'": time(10, 30),
    "timestamp '2026-03-04 10:30:00.000001'": datetime(2026, 3, 4, 10, 30, 0, 1),
    "timestamptz '2026-03-04 10:30+02'": datetime(2026, 3, 4, 8, 30, tzinfo=UTC),
    "'\\x00ff'::bytea": b"\0\xff",
    "'{0.1,NULL}'::real[]": [0.1, None],
    "'{1.5}'::numeric[]": [1.5],
    "'{sad}'::mood[]": ["sad"],
    "'{}'::int[]": [],
}


async def test_each_type_gives_its_value_or_a_missing_one(db):
    db.run("CREATE TYPE mood AS ENUM ('sad'); CREATE DOMAIN price AS numeric CHECK (VALUE > 0)")
    columns = ", ".join(f"CASE WHEN n = 1 THEN {sql} END AS c{at}" for at, sql in enumerate(VALUES))
    table = await read(db.url, f"SELECT {columns} FROM generate_series(1, 2) AS n")
    first, second = (list(row.values()) for row in table.to_pylist())
    assert [(type(one), one) for one in first] == [(type(one), one) for one in VALUES.values()]
    assert second == [None] * len(VALUES)
    assert pa.int16() not in table.schema.types  # a model's arithmetic would overflow


@pytest.mark.parametrize(
    ("value", "advice"),
    [
        ("'{\"KEY\": 1}'::jsonb", '"Odd one"::text'),
        ("interval '1 day'", 'extract(epoch FROM "Odd one")'),
        ("1::money", '"Odd one"::numeric'),
        ("int4range(1, 2)", '"Odd one"::text'),
        ("row(1, 2)", '"Odd one"::text'),
        ("'{{1,2},{3,4}}'::int[]", 'ARRAY(SELECT unnest("Odd one"))'),
        ("timestamptz 'infinity'", "nullif(\"Odd one\", 'infinity')"),
        ("date '0044-03-15 BC'", '"Odd one"::text'),
        ("time '24:00'", '"Odd one"::text'),
    ],
)
async def test_what_would_be_misread_is_refused_with_a_cast_that_works(db, value, advice):
    query = f'SELECT 1 AS id, {value} AS "Odd one"'
    with pytest.raises(InvalidArgument, match='column "Odd one"') as refused:
        await read(db.url, query)
    assert advice in str(refused.value)
    assert len(await read(db.url, f"SELECT {advice} AS x FROM ({query}) AS q")) == 1


async def test_a_kept_number_is_exact_and_the_model_still_gets_floats(db):
    query = "SELECT 123456789012345678901.50 AS id, 2.25 AS price, '{}'::jsonb AS doc"
    signature = Signature("onnx", inputs=(TensorSpec("x", "float32", (1,), columns=("Price",)),), outputs=())
    table = await read(db.url, query, keep=("ID", "price", "doc"), signature=signature)
    assert table.to_pylist() == [{"id": "123456789012345678901.50", "price": 2.25, "doc": "{}"}]
    with pytest.raises(InvalidArgument, match=r'column "id" is kept, but .* cannot hold all its digits'):
        await read(db.url, "SELECT 123456789012345678901 AS id", keep_all=True)
    assert (await read(db.url, "SELECT ARRAY[1.10, NULL] AS x", keep_all=True))["x"].to_pylist() == [[1.1, None]]
    with pytest.raises(InvalidArgument, match=r'all its digits: select "x"::float8\[\]'):
        await read(db.url, "SELECT 1.5 AS id, ARRAY[1.123456789012345678901] AS x", keep_all=True)


async def test_a_query_may_end_with_a_semicolon_and_comments(db):
    query = """/* a; /* it's */ ; */ SELECT ';' AS "a;", E'\\';' AS b$, $x$;$x$ AS c -- ; it's
        FROM generate_series(1, 1)"""
    for end in ("", ";", " -- done", "; -- done;", ";\n/* ; */ ;"):
        assert (await read(db.url, query + end)).to_pylist() == [{"a;": ";", "b$": "';", "c": ";"}]


@pytest.mark.parametrize(
    ("query", "why"),
    [
        ("SELECT 1 AS id, 2 AS id", '2 columns named "id"'),
        ("SELECT 1 WHERE false", "no rows"),
        (" ", "--query"),
        ("SELECT 1\0 WHERE false", "NUL"),
        ("SELECT * FROM missing", 'postgres: relation "missing" does not exist$'),
        ("SELECT 1 / (300000 - n) FROM generate_series(1, 300000) AS n", "division by zero$"),
        ("DELETE FROM t", "no columns"),
        ("DELETE FROM t RETURNING id", "syntax error"),
        ("SELECT 1; COMMIT; DELETE FROM t", "multiple commands"),
        ("SELECT nextval('t_id_seq')", "read-only transaction"),
    ],
)
async def test_a_bad_query_is_an_error_and_changes_nothing(db, query, why):
    db.run("CREATE TABLE t (id serial); INSERT INTO t DEFAULT VALUES")
    with pytest.raises(InvalidArgument, match=why):
        await read(db.url, query)
    assert db.rows("SELECT id, last_value FROM t, t_id_seq") == [(1, 1)]


async def test_rows_are_streamed_in_their_order(db, monkeypatch):
    monkeypatch.setattr("idunno.plugins.connectors.postgres.session.BATCH_BYTES", 1000)
    table = await read(db.url, "SELECT n FROM generate_series(1, 2000) AS n ORDER BY n DESC")
    assert table["n"].to_pylist() == list(range(2000, 0, -1))
    endless = "SELECT date 'infinity' AS day, generate_series(1, 1e15::bigint)"
    with pytest.raises(InvalidArgument, match='column "day"'):
        await read(db.url, endless)
