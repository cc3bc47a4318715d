from __future__ import annotations

import asyncio
import os
import signal
import socket
import traceback
from pathlib import Path

import pytest

from idunno.base.errors import DeadlineExceeded, IdunnoError, PermissionDenied, Unavailable
from idunno.client.jobs.connectors import Target
from idunno.plugins.connectors.postgres.core.urls import for_libpq
from tests.cluster.harness import until
from tests.connectors.postgres.support import read

pytestmark = pytest.mark.slow
PASSWORD = "hunter2:%zz@#é"
WHO = "SELECT current_user AS name"
SLEEPS = "SELECT n, repeat('x', 100) AS x FROM generate_series(1, 9000) AS n WHERE n < 9000 OR pg_sleep(n) IS NULL"


@pytest.fixture
def ann(db):
    db.run(f"DROP ROLE IF EXISTS ann; CREATE ROLE ann LOGIN PASSWORD '{PASSWORD}'")


async def test_a_password_comes_from_the_url_or_where_libpq_looks(postgres, ann, monkeypatch):
    async def logs_in(url):
        return (await read(url, WHO)).to_pylist() == [{"name": "ann"}]

    with pytest.raises(PermissionDenied, match="PGPASSWORD"):
        await logs_in(postgres.url("ann"))
    assert await logs_in(postgres.url(f"ann:{PASSWORD}"))
    assert await logs_in(postgres.url("ann:hunter2%3A%25zz%40%23%C3%A9").replace("postgresql", "postgresql+psycopg2"))
    with monkeypatch.context() as patch:
        patch.setenv("PGUSER", "ann")
        patch.setenv("PGPASSWORD", PASSWORD)
        assert await logs_in(postgres.url(""))
        patch.setenv("PGSSLMODE", "require")
        with pytest.raises(Unavailable, match="SSL was required"):
            await logs_in(postgres.url(""))
    passwords = Path(os.environ["PGPASSFILE"])
    passwords.touch(0o600)
    passwords.write_text("127.0.0.1:*:*:ann:" + PASSWORD.replace(":", "\\:"))
    Path(os.environ["PGSERVICEFILE"]).write_text(
        f"[shop]\nhost=127.0.0.1\nport={postgres.port}\nuser=ann\ndbname=postgres"
    )
    assert await logs_in("postgresql://?service=shop")
    monkeypatch.setenv("PGSERVICE", "shop")
    assert await logs_in("postgres://")


@pytest.mark.parametrize(
    "url",
    [
        "ann:hunter2@{}/postgres",
        "ann:hunter2/hunter2@{}/postgres",
        "ann:hunter2?hunter2@{}/postgres",
        "ann:hunter2%00@{}/postgres",
        "ann:hunter2@[{}/postgres",
        "{}/postgres?user=ann&password=hunter2",
        "{}/postgres?password=hunter2%zz",
        "{}/postgres?password=hunter2 hunter2",
        "{}/postgres?password=a&hunter2",
        "{}/postgres?password=a&hunter2=b",
    ],
)
async def test_no_error_shows_the_password(postgres, ann, url):
    with pytest.raises(IdunnoError) as failed:
        await read("postgresql://" + url.format(f"127.0.0.1:{postgres.port}"), WHO)
    assert "hunter2" not in "".join(traceback.format_exception(failed.value))


async def test_missing_privileges_show_before_the_job(postgres, db, ann):
    db.run("GRANT USAGE ON SCHEMA public TO PUBLIC; CREATE TABLE scores (id int PRIMARY KEY)")
    for table, why in (("scores", "needs SELECT, INSERT and UPDATE"), ("new", "may not create it")):
        with pytest.raises(PermissionDenied, match=why):
            await Target(postgres.url(f"ann:{PASSWORD}"), table).check(keep=["id"])


async def test_a_connection_that_is_cut_in_the_middle_is_an_error(postgres, db):
    async def forward(reader, writer, left_bytes):
        while left_bytes > 0 and (data := await reader.read(min(left_bytes, 65536))):
            writer.write(data)
            left_bytes -= len(data)
        writer.close()

    async def serve(reader, writer):
        upstream = await asyncio.open_connection("127.0.0.1", postgres.port)
        await asyncio.gather(forward(reader, upstream[1], 10**9), forward(upstream[0], writer, 500_000))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as proxy:
        url = db.url.replace(str(postgres.port), str(proxy.sockets[0].getsockname()[1]))
        with pytest.raises(Unavailable, match="was lost"):
            await read(url, "SELECT generate_series(1, 100000)")


async def test_a_session_that_the_server_ends_is_an_error(db):
    reading = asyncio.create_task(read(db.url, SLEEPS))
    [pid] = await asyncio.to_thread(until, lambda: db.sessions("PgSleep"), "the query")
    db.rows(f"SELECT pg_terminate_backend({pid})")
    with pytest.raises(Unavailable, match="was lost: terminating connection"):
        await reading


@pytest.mark.parametrize("is_silent", [False, True])
async def test_cancelling_stops_the_query_and_waits_for_no_silent_server(db, monkeypatch, is_silent):
    monkeypatch.setattr("idunno.plugins.connectors.postgres.session.STOP_S", 0.2)
    reading = asyncio.create_task(read(db.url, SLEEPS))
    [pid] = await asyncio.to_thread(until, lambda: db.sessions("PgSleep"), "the query")
    if is_silent:
        os.kill(pid, signal.SIGSTOP)
    reading.cancel()
    await asyncio.wait([reading], timeout=10)
    if is_silent:
        os.kill(pid, signal.SIGCONT)
    assert reading.cancelled()
    until(lambda: not db.sessions(), "the end of the query")


async def test_a_server_that_never_answers_meets_a_deadline(db, monkeypatch):
    monkeypatch.setattr("idunno.plugins.connectors.postgres.session.STOP_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"postgresql://ann@127.0.0.1:{silent.getsockname()[1]}/shop"
        with pytest.raises(Unavailable, match="timeout expired"):
            await read(f"{url}?connect_timeout=1", WHO)
        with pytest.raises(DeadlineExceeded):
            await read(url, WHO, timeout_s=0.1)
    assert "connect_timeout=10&keepalives_idle=30" in for_libpq(url, {})
    assert "connect_timeout" not in for_libpq(url, {"PGCONNECT_TIMEOUT": "60"})
