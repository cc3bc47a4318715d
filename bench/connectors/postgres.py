"""From a query to a table in PostgreSQL: a job on one node, beside the driver alone.

    python -m bench connectors postgres [--rows N]

It starts a server of its own, without fsync. The rows have a bigint key and eight floats, and the
model is a small linear one. The driver alone reads the same rows, and upserts two floats for each
through a temporary table. Memory is the peak of the client's process, which is new for each line.
"""

from __future__ import annotations

import argparse
import multiprocessing
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from pathlib import Path

import idunno
from tests.cluster.harness import Cluster
from tests.connectors.postgres.server import Database, Postgres

QUERY = "SELECT * FROM source"
UPSERT = "INSERT INTO bare SELECT * FROM rows ON CONFLICT (id) DO UPDATE SET x0 = excluded.x0, x1 = excluded.x1"


def with_idunno(url, directory):
    with idunno.connect(directory) as cluster:
        times = [time.perf_counter()]
        job = cluster.infer("linear", url, query=QUERY, keep="id")
        times.append(time.perf_counter())
        job.wait()
        times.append(time.perf_counter())
        job.save(url, table="scores")
        return [*times, time.perf_counter()], peak_mb()


def with_driver(url, directory):
    from adbc_driver_postgresql import dbapi

    with dbapi.connect(url) as connection, connection.cursor() as cursor:
        times = [time.perf_counter()]
        cursor.execute(QUERY)
        rows = cursor.fetch_arrow_table()
        times += [time.perf_counter()] * 2
        cursor.execute("CREATE TABLE IF NOT EXISTS bare (id bigint PRIMARY KEY, x0 real, x1 real)")
        cursor.adbc_ingest("rows", rows.select(["id", "x0", "x1"]), temporary=True)
        cursor.execute(UPSERT)
        connection.commit()
        return [*times, time.perf_counter()], peak_mb()


def peak_mb():
    return int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0]) / 1024


def main():
    from bench.support.job_clusters import WIDTH, save_layers

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000)
    rows = parser.parse_args().rows
    with Postgres() as server, closing(Database(server.url())) as db, Cluster(1) as cluster:
        floats = ", ".join(f"random() AS x{at}" for at in range(WIDTH))
        db.run(f"CREATE TABLE source AS SELECT id, {floats} FROM generate_series(1::bigint, {rows}) AS id; VACUUM")
        cluster.command("deploy", "linear", str(save_layers(cluster.directory / "linear.onnx", 0)))
        print("| table | client | read, s | job, s | write, s | peak, MB |")
        for state in ("new", "existing"):
            for run in (with_idunno, with_driver):
                with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
                    (began, read, ran, written), peak = pool.submit(run, db.url, cluster.directory).result()
                print(
                    f"| {state} | {run.__name__} | {read - began:.1f} | {ran - read:.1f} | {written - ran:.1f} | {peak:.0f} |"
                )
        total = " + ".join(f"x{at}" for at in range(WIDTH))
        right = f"SELECT count(*) FROM source JOIN scores USING (id) WHERE abs({total} - output_0) < 1e-4"
        assert db.rows(right) == db.rows("SELECT count(*) FROM scores") == [(rows,)]


if __name__ == "__main__":
    main()
