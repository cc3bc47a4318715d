# PostgreSQL on loopback. The fixtures are in conftest.py.
from __future__ import annotations

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

from adbc_driver_postgresql import dbapi

from tests.cluster.harness import free_ports, until
from tests.connectors.servers import Server, program

ADMIN = "admin"
"""Logs in without a password. All other users need one, by SCRAM."""


def environment(folder):
    """With these and no other PG* variables, libpq reads none of the user's files, and a URL
    without a host reaches no server."""
    files = {name: str(folder / name) for name in ("PGPASSFILE", "PGSERVICEFILE", "PGSSLCERT", "PGSSLROOTCERT")}
    return {**files, "PGHOST": str(folder / "no-server"), "PGSYSCONFDIR": str(folder)}


class Postgres(Server):
    def __init__(self, *settings):
        postgres, initdb = program("postgres"), program("initdb")
        self.folder = Path(tempfile.mkdtemp(prefix="idunno-postgres-"))  # pytest's are closed to other users
        options = {"cwd": self.folder, "env": {"PATH": os.defpath}}
        if os.geteuid() == 0:  # the server refuses to run as root
            user = pwd.getpwnam("postgres" if any(one.pw_name == "postgres" for one in pwd.getpwall()) else "nobody")
            os.chown(self.folder, user.pw_uid, user.pw_gid)
            options |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
        self.data, port = self.folder / "data", free_ports(1)
        create = [initdb, "--no-sync", "--no-locale", "-E", "UTF8", "-A", "trust", "-U", ADMIN, "-D", self.data]
        subprocess.run(create, check=True, stdout=subprocess.DEVNULL, **options)
        rules = [f"host all {ADMIN} 127.0.0.1/32 trust", "host all all 127.0.0.1/32 scram-sha-256"]
        (self.data / "pg_hba.conf").write_text("\n".join(rules))
        command = [postgres, "-D", self.data, "-h", "127.0.0.1", "-p", port, "-k", "", "-F"]
        super().__init__([*command, *(f"--{one}" for one in settings)], port, self.folder / "log", **options)

    def url(self, login=ADMIN, database="postgres"):
        return f"postgresql://{login}{'@' * bool(login)}127.0.0.1:{self.port}/{database}"

    def start(self):
        super().start()
        until(lambda: "ready" in (self.data / "postmaster.pid").read_text().split(), "PostgreSQL to take connections")
        return self

    def kill(self):
        """Like a crash, but it also ends the sessions' processes and frees the shared memory."""
        self.process.send_signal(signal.SIGQUIT)
        self.process.wait()

    def __exit__(self, *error):
        self.kill()
        shutil.rmtree(self.folder)


class Database:
    """A connection that does not use the connector."""

    def __init__(self, url):
        assert "@127.0.0.1:" in url
        self.url, self._connection = url, dbapi.connect(url, autocommit=True)

    def run(self, statements):
        with self._connection.cursor() as cursor:
            for statement in statements.split(";"):
                cursor.executescript(statement)

    def rows(self, query, *values):
        with self._connection.cursor() as cursor:
            cursor.execute(query, values or None)
            return cursor.fetchall()

    def types(self, table):
        query = "SELECT attname, format_type(atttypid, -1) FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0"
        return dict(self.rows(f"{query} ORDER BY attnum", table))

    def sessions(self, wait_event=None):
        """The process ids of the connector's sessions."""
        found = self.rows("SELECT pid, wait_event FROM pg_stat_activity WHERE application_name = 'idunno'")
        return [pid for pid, event in found if wait_event in (None, event)]

    def close(self):
        self._connection.close()
