"""What a copy of a volume costs an app with a large SQLite file, against another release.

    python -m bench apps volumes CHECKOUT [--megabytes 2000] [--rounds 1] [--port N]

CHECKOUT holds the other release's source, which runs with this environment's packages. Each side
is one node with a sandboxed app. One client inserts up to 50 rows a second, each in a transaction.
A wait is the longest response time from the request for a copy until that is stored, in each round.
In WAL mode, a checkpoint comes just before the copy, and SQLite makes its usual ones.

The written bytes are the kernel's count for the helper process, which writes only the duplicate.
$TMPDIR needs four times the size, and its file system decides on reflinks.
It takes about 4 minutes.
"""

from __future__ import annotations

import argparse
import asyncio
import compileall
import os
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path

import idunno
from bench.cluster.release import CheckoutNode
from bench.support.online_load import ROOT
from idunno.features.volumes import api

STEP_S, TIMEOUT_S = 0.02, 300.0
INSERT = "INSERT INTO notes VALUES (randomblob(200))"
ADD_TEN_MEGABYTES = """WITH RECURSIVE rows(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM rows LIMIT 2440)
INSERT INTO notes SELECT randomblob(4000) FROM rows"""
APP = """
import sqlite3

database = sqlite3.connect("data/notes.db", isolation_level=None, check_same_thread=False)
database.execute("CREATE TABLE IF NOT EXISTS notes (body)")

async def app(scope, receive, send):
    if scope["type"] == "http":
        statement, message = b"", {"more_body": True}
        while message.get("more_body"):
            message = await receive()
            statement += message["body"]
        database.execute(statement.decode()).fetchall()
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body"})
"""


class NotesNode(CheckoutNode):
    """A node with an app that runs the statements that it is sent."""

    def deploy(self) -> None:
        app = self.directory / "notes"
        app.mkdir()
        (app / "main.py").write_text(APP)
        (app / "requirements.txt").touch()
        self.run("config", "notes", "--volume", "data")
        self.run("deploy", "notes", str(app), "--web", "main:app")

    def execute(self, statement: str) -> float:
        """Returns the response time in seconds."""
        began = time.monotonic()
        urllib.request.urlopen(f"http://{self.address('n1')}/web/notes/", statement.encode(), TIMEOUT_S).close()
        return time.monotonic() - began

    async def copy(self) -> None:
        """As `volume get`, without the download."""
        async with await idunno.connect_async(self.directory) as cluster:
            await cluster._call(api.GET_COPY, api.ByCopy("notes", 0), cluster._deadline(TIMEOUT_S))

    def steps_of_a_copy(self) -> Iterator[None]:
        os.sync()  # the kernel counts a write only to a clean page, and copies are minutes apart
        with ThreadPoolExecutor(1) as pool:
            copy = pool.submit(asyncio.run, self.copy())
            while wait([copy], STEP_S).not_done:
                yield
            copy.result()

    def longest_wait_s(self, journal_mode: str) -> float:
        for statement in (f"PRAGMA journal_mode = {journal_mode}", INSERT, "PRAGMA wal_checkpoint"):
            self.execute(statement)
        return max(self.execute(INSERT) for _ in self.steps_of_a_copy())

    def bytes_for_one_row(self) -> int:
        self.execute(INSERT)
        by_helper = {}
        for _ in self.steps_of_a_copy():
            with suppress(FileNotFoundError, ProcessLookupError):  # a process has just ended
                for pid in self.processes("n1", "volume_helper"):
                    words = Path(f"/proc/{pid}/io").read_text().split()
                    by_helper[pid] = int(words[words.index("write_bytes:") + 1])
        return sum(by_helper.values())


def measure(checkout: Path, options: argparse.Namespace, port: int) -> dict[str, str]:
    compileall.compile_dir(checkout / "idunno", quiet=1)
    with NotesNode(checkout, port) as node:
        for _ in range(options.megabytes // 10):
            node.execute(ADD_TEN_MEGABYTES)
        asyncio.run(node.copy())
        cells = {"written to the duplicate for one new row, MB": f"{node.bytes_for_one_row() / 1e6:,.1f}"}
        for name, mode in (("with a rollback journal", "DELETE"), ("in WAL mode", "WAL")):
            waits = [node.longest_wait_s(mode) for _ in range(options.rounds)]
            cells[f"longest wait {name}, s"] = "; ".join(f"{one:.2f}" for one in waits)
        return cells


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkout", type=Path)
    parser.add_argument("--megabytes", type=int, default=2000)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--port", type=int, default=27_640, help="the first of four")
    options = parser.parse_args()
    if not (options.checkout / "idunno").is_dir():
        parser.error(f"{options.checkout} has no folder idunno/")
    ours = measure(ROOT, options, options.port)
    theirs = measure(options.checkout.resolve(), options, options.port + 2)
    print(f"| A SQLite file of {options.megabytes:,} MB | Ours | The other's |\n" + "| --- " * 3 + "|")
    for name in ours:
        print(f"| {name} | {ours[name]} | {theirs[name]} |")


if __name__ == "__main__":
    main()
