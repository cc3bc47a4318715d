# From a query through a real cluster into a table.
from __future__ import annotations

import json
import os
import signal

import pytest

import idunno
from tests.cluster.harness import Cluster, CommandFailed, stored_files, until

pytestmark = pytest.mark.cluster
MODEL = """
def predict(batch: list[dict]):
    return [{"share": 1 / row["price"], "got": " ".join(row)} for row in batch]
"""
QUERY = "SELECT * FROM orders; -- all of them"
JOINED = "SELECT share, got, error IS NOT NULL FROM orders JOIN scores USING (id, number) ORDER BY number"


def test_a_query_is_scored_into_a_table_again_and_again(postgres, db, tmp_path):
    db.run(
        """CREATE TABLE orders AS SELECT gen_random_uuid() AS id, 1e25 + n AS number, n * 2.0 AS price
        FROM generate_series(0, 2) AS n"""
    )
    (tmp_path / "share.py").write_text(MODEL)
    url = postgres.url("admin:hunter2")
    with Cluster(1) as cluster, idunno.connect(cluster.directory) as client:
        client.deploy("share", tmp_path / "share.py")
        infer = ("infer", "share", url, "--query", QUERY, "-o", url, "--table", "scores")
        with pytest.raises(CommandFailed, match="needs a key"):
            cluster.look(*infer)
        first = json.loads(
            cluster.look(*infer, "--keep", "id,number", "--drop", "id,number", "--max-errors", "1", "--json")
        )
        assert db.rows(JOINED) == [(None, None, True), (0.5, "price", False), (0.25, "price", False)]

        db.run("UPDATE orders SET price = price + 8 WHERE price = 0")
        client.infer("share", url, query=QUERY, keep=["id", "number"], drop=["id", "number"]).save(url, table="scores")
        assert db.rows(JOINED) == [(0.125, "price", False), (0.5, "price", False), (0.25, "price", False)]
        assert db.rows("SELECT count(*) FROM scores") == [(3,)]

        said = cluster.look("results", first["job"], "--keep", "number", "-o", url, "--table", "public.First")
        assert said.endswith(f"results in table public.First of {postgres.url('')}\n")
        assert db.types('"First"') == {"number": "numeric", "share": "double precision", "got": "text", "error": "text"}

        if os.environ.get("IDUNNO_LONG"):  # test_connections.py cancels without a new process
            process = cluster.start("infer", "share", url, "--query", "SELECT 1 AS price FROM pg_sleep(600)")
            until(lambda: db.sessions("PgSleep"), "the query")
            process.send_signal(signal.SIGINT)
            assert "interrupted" in process.communicate(timeout=20)[1]
            until(lambda: not db.sessions(), "the end of the query")
        assert len(client.jobs()) == 2

        stored = b"".join(content for _, content in stored_files(cluster.directory))
        assert b"hunter2" not in stored + repr(first).encode()
