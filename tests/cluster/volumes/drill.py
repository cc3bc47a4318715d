"""An app with SQLite in a volume takes writes through every change and fault.

Each process also writes a heartbeat. So two at once would alternate in one database, or overlap in
the times of their responses.
"""

from __future__ import annotations

import itertools
import json
import os
import signal
import sqlite3
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPException
from pathlib import Path

import pytest

import idunno
from idunno.node.directory.holder import find_holder
from tests.cluster.harness import Cluster, CommandFailed, free_ports, until
from tests.cluster.volumes.switch import Switch

APP = """
import os, sqlite3, threading, time, uuid
from flask import Flask

app, process, lock = Flask(__name__), uuid.uuid4().hex, threading.Lock()
os.makedirs("data", exist_ok=True)
db = sqlite3.connect("data/notes.db", check_same_thread=False)
db.execute("pragma journal_mode = wal")
db.execute("create table if not exists notes (note text unique, process text)")

@app.post("/notes/<note>")
def add(note):
    with lock, db:
        db.execute("insert into notes values (?, ?)", (note, process))
        return {"process": process, "at": time.time(), "label": LABEL}

def beat():
    while True:
        add(None)
        time.sleep(0.05)

LABEL = %s
threading.Thread(target=beat, daemon=True).start()
"""
PACE_S = 0.05


def post(address: str, note: str, timeout_s: float = 90) -> dict:
    request = urllib.request.Request(f"http://{address}/web/notes/notes/{note}", b"")
    try:
        with urllib.request.urlopen(request, timeout=timeout_s) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            raise OSError(f"{error.code}: {error.read()}") from None


class Drill:
    """Four nodes, with a client at each, and a volume that first has a secondary. `image`: the base
    of a container; "" for the sandbox."""

    def __init__(self, folder: Path, image: str = "") -> None:
        self.folder, self.project, self.image = folder, folder / "project", image
        self.cluster = Cluster(4, real_children=True)
        self.addresses = {name: f"127.0.0.1:{free_ports(1)}" for name in self.cluster.names()}
        self.acknowledged: dict[str, dict] = {}
        self.given_up: set[str] = set()  # by the restore
        self.numbers = itertools.count()

    def steps(self, *, is_whole: bool) -> list:
        steps = [self.change_versions, self.leave, self.end_secondary, self.move, self.stop_holder, self.heal_partition]
        if is_whole and not self.image:  # they are slow, and the same for a container
            steps += [self.start_slowly, self.restart_each_node]
        if is_whole:  # it waits for a lease to run out
            steps.append(self.lose_holder)
        return steps

    def run(self, *, is_whole: bool = True) -> None:
        for name, address in self.addresses.items():
            self.cluster.configure(name, http=address)
        with closing(Switch(self.cluster)) as self.switch, self.cluster:
            self.cluster.command("config", "notes", "--volume", "./data/")
            self.deploy("1")
            for step in self.steps(is_whole=is_whole):
                step()
                self.check_rows()
            self.delete()

    # -- the steps ---------------------------------------------------------------------------------

    def change_versions(self) -> None:
        self.wait_for_secondary()
        with self.writing() as failures:
            self.deploy("2")
            assert self.next_write()["label"] == 2
            with pytest.raises(CommandFailed, match="ZeroDivisionError"):
                self.deploy("1 / 0")
            assert self.next_write()["label"] == 2
            for words in (["rollback", "notes"], ["restart", "notes"], ["config", "notes", "--env", "A=1"]):
                before = self.next_write()
                self.cluster.command(*words)
                after = self.next_write()
                assert (after["label"], after["process"] != before["process"]) == (1, True), words
        assert not failures, failures

    def end_secondary(self) -> None:
        self.wait_for_secondary()
        with self.writing() as failures:
            self.cluster.command("config", "notes", "--no-secondary")
        assert self.cluster.json("volume", "show", "notes")["secondary"] is None
        assert not failures, failures

    def move(self) -> None:
        before = self.holder()
        with self.writing() as failures:
            assert self.cluster.json("volume", "move", "notes", "--yes", timeout_s=180)["node"] != before
        assert not failures, failures

    def stop_holder(self) -> None:
        holder = self.holder()
        for how in (signal.SIGTERM, signal.SIGKILL):
            with self.writing(without=holder) as failures:
                self.end_node(holder, how)
                self.wait_for_alarm(holder)
                self.cluster.start_node(holder)
            assert how == signal.SIGKILL or not failures, failures
            assert self.holder() == holder

    def heal_partition(self) -> None:
        holder = self.holder()
        with self.writing():
            self.switch.cut_off(holder)
            self.wait_for_alarm(holder)
            with pytest.raises(OSError, match=r"50[23]"):
                post(self.addresses[Path(self.beside(holder)).name], "cut-off")
            with pytest.raises(CommandFailed, match=f"idunno remove {holder}"):
                self.cluster.command("volume", "restore", "notes", "--yes", where=self.beside(holder))
            self.switch.cut_off("")
            until(lambda: self.cluster.json("volume", "ls")[0]["state"] == "ready", "the holder's return")
        assert self.holder() == holder

    def leave(self) -> None:
        holder = self.holder()
        with self.writing(without=holder) as failures:
            self.cluster.command("leave", holder, "--yes", where=self.beside(holder), timeout_s=180)
        assert self.cluster.json("volume", "show", "notes", where=self.beside(holder))["node"] != holder
        assert not failures, failures
        self.retire(holder)

    def start_slowly(self) -> None:
        with self.writing() as failures:
            self.deploy("time.sleep(35)")  # longer than the timeout of a request without a volume
            self.deploy("3")
        assert not failures, failures

    def restart_each_node(self) -> None:
        """As in a rolling upgrade."""
        holder = self.holder()
        for name in self.addresses:
            with self.writing(without=name) as failures:
                self.end_node(name, signal.SIGTERM)
                self.cluster.start_node(name)
                where = str(self.cluster.directory / name)
                self.cluster.command("status", "--check", "--wait", "60", where=where, timeout_s=90)
            assert not failures, failures
        assert self.holder() == holder

    def lose_holder(self) -> None:
        """The worst case: it is only cut off, and its clients still reach it."""
        holder = self.holder()
        where = self.beside(holder)
        with self.writing(), ExitStack() as stack:
            copied = self.check_rows()
            old = self.next_write()["process"]
            from_backup = self.restore_backup(stack)
            self.switch.cut_off(holder)
            self.wait_for_alarm(holder)
            with pytest.raises(CommandFailed, match="--yes"):
                self.cluster.command("remove", holder, where=where)
            assert "it held the volume of notes" in self.cluster.command("remove", holder, "--yes", where=where)
            assert " old)" in self.cluster.command("volume", "restore", "notes", "--yes", where=where, timeout_s=180)
            assert self.next_write()["process"] != old
            with pytest.raises(OSError):
                post(self.addresses[holder], "too-late", timeout_s=1)
            self.retire(holder)
            from_backup.command("volume", "restore", "notes", "--yes", timeout_s=180)
            post(from_backup.members()[0]["http"], "after-backup")
            assert {*copied, "after-backup"} <= self.saved_notes(from_backup)
        self.given_up = {note for note, row in self.acknowledged.items() if row["process"] == old} - copied

    def delete(self) -> None:
        for words, flag in (
            (["undeploy", "notes", "--yes"], "--delete-volume"),
            (["volume", "delete", "notes"], "--yes"),
        ):
            with pytest.raises(CommandFailed, match=flag):
                self.cluster.command(*words)
        self.cluster.command("volume", "delete", "notes", "--yes")
        post(self.addresses[self.cluster.living()[0]], "only")
        assert self.saved_notes(self.cluster) == {"only"}
        self.cluster.command("undeploy", "notes", "--delete-volume", "--yes")
        assert self.cluster.json("volume", "ls") == []

    # -- their parts -------------------------------------------------------------------------------

    def deploy(self, label: str) -> None:
        self.project.mkdir(exist_ok=True)
        (self.project / "app.py").write_text(APP % label)
        if self.image:
            command = json.dumps(["gunicorn", "--bind", "0.0.0.0:8000", "app:app"])
            (self.project / "Dockerfile").write_text(f"FROM {self.image}\nWORKDIR /app\nCOPY . .\nCMD {command}\n")
        flags = ["--container"] if self.image else ["--web", "app:app"]
        self.cluster.command("deploy", "notes", str(self.project), *flags, timeout_s=180)

    def restore_backup(self, stack: ExitStack) -> Cluster:
        backup, other = f"{self.folder}/backup/", Cluster(1)
        self.cluster.command("snapshot", backup)
        other.configure(http=f"127.0.0.1:{free_ports(1)}")
        stack.enter_context(other).down()
        other.command("restore", backup)
        other.up()
        return other

    def holder(self) -> str:
        return self.cluster.json("volume", "show", "notes")["node"]

    def beside(self, name: str) -> str:
        """The directory of another node."""
        return str(self.cluster.directory / next(one for one in self.addresses if one != name))

    def end_node(self, name: str, how: int) -> None:
        os.kill(self.cluster.pid(name), how)
        until(lambda: find_holder(self.cluster.directory / name) is None, "the node's end")

    def retire(self, name: str) -> None:
        self.cluster.kill(name, missing_ok=True)
        del self.addresses[name]

    def wait_for_secondary(self) -> None:
        until(lambda: self.cluster.json("volume", "ls")[0]["secondary"], "a secondary", timeout_s=90)

    def wait_for_alarm(self, holder: str) -> None:
        with idunno.connect(self.beside(holder)) as client:
            until(lambda: any(one.kind == "volume-down" for one in client.status().attention), "the problem")

    @contextmanager
    def writing(self, without: str = "") -> Iterator[list[str]]:
        """Yields the failed requests. Writes succeed before and after the block."""
        failures, done = list[str](), threading.Event()

        def write(name: str, address: str) -> None:
            while not done.wait(PACE_S):
                note = f"{name}-{next(self.numbers)}"
                try:
                    self.acknowledged[note] = post(address, note)
                except (OSError, HTTPException) as error:
                    failures.append(f"{note}: {error}")

        clients = [threading.Thread(target=write, args=one) for one in self.addresses.items() if one[0] != without]
        for client in clients:
            client.start()
        try:
            self.next_write()
            yield failures
            self.next_write()
        finally:
            done.set()
            for client in clients:
                client.join()

    def next_write(self) -> dict:
        began = time.time()
        later = until(
            lambda: [row for row in self.acknowledged.copy().values() if row["at"] > began], "a write", timeout_s=90
        )
        return later[-1]

    def check_rows(self) -> set[str]:
        """Returns the notes in a fresh copy."""
        acknowledged = self.acknowledged.copy()
        check_one_at_a_time([row["process"] for row in sorted(acknowledged.values(), key=lambda row: row["at"])])
        saved = self.saved_notes(self.cluster)
        assert not acknowledged.keys() - self.given_up - saved, "acknowledged rows are lost"
        return saved

    def saved_notes(self, cluster: Cluster) -> set[str]:
        saved = self.folder / f"saved-{next(self.numbers)}"
        cluster.command("volume", "get", "notes", str(saved))
        with closing(sqlite3.connect(saved / "data" / "notes.db")) as db:
            assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
            rows = db.execute("select note, process from notes order by rowid").fetchall()
        check_one_at_a_time([process for _, process in rows])
        return {note for note, _ in rows if note}


def check_one_at_a_time(writers: list[str]) -> None:
    turns = [process for process, _ in itertools.groupby(writers)]
    assert len(turns) == len(set(turns)), "two processes wrote at once"
