"""Keys in PostgreSQL, with checksums. Small segments and checkpoints make it recycle its log."""

import os
import re
import signal
import subprocess
import threading
from pathlib import Path

import pg8000.native
import servers

FOLDER = Path("/data/postgres")
SETTINGS = ("unix_socket_directories=/tmp", "listen_addresses=", "checkpoint_timeout=30s", "jit=off")
SCHEMA = """CREATE EXTENSION IF NOT EXISTS amcheck;
CREATE TABLE IF NOT EXISTS notes (key text PRIMARY KEY, number int UNIQUE, body text);
CREATE TABLE IF NOT EXISTS counter AS SELECT 0 AS number"""
ADD = """WITH next AS (UPDATE counter SET number = number + 1 RETURNING number)
INSERT INTO notes SELECT :key, number, repeat('x', 200) FROM next RETURNING number"""


def connect():
    return pg8000.native.Connection("postgres", unix_sock="/tmp/.s.PGSQL.5432")


def run(*command):
    return subprocess.run(command, env=os.environ | {"PGHOST": "/tmp"}, capture_output=True, text=True, check=False)


class Store:
    def __init__(self):
        self._own = threading.local()
        if not FOLDER.exists():
            subprocess.run(["initdb", "--no-sync", "--data-checksums", "--wal-segsize=4", FOLDER], check=True)
        (FOLDER / "postmaster.pid").unlink(missing_ok=True)  # in a new container, another process has that id
        command = ["postgres", "-D", FOLDER, *(f"--{setting}" for setting in SETTINGS)]
        with servers.start(command, signal.SIGINT, connect, pg8000.native.Error) as connection:
            connection.run(SCHEMA)

    def _run(self, statement, **values):
        if not hasattr(self._own, "connection"):
            self._own.connection = connect()
        return [value for (value,) in self._own.connection.run(statement, **values)]

    def add(self, key):
        return self._run(ADD, key=key)[0]

    def newest(self):
        return self._run("SELECT number FROM counter")[0]

    def check(self):
        done = run("pg_amcheck", "--heapallindexed", "postgres")
        return self._run("SELECT key FROM notes"), [done.stdout + done.stderr] if done.returncode else []

    def pgbench(self, options):
        """Returns the transactions of a second, or None for `--initialize`."""
        done = run("pgbench", *options.split(), "postgres")
        if done.returncode:
            raise RuntimeError(done.stderr)
        rate = re.search(r"tps = ([\d.]+)", done.stdout)
        return rate and float(rate[1])
