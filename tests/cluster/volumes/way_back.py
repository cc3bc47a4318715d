"""An owner undoes bad versions with the commands that idunno prints."""

import json
import re
import sqlite3
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from tests.cluster.harness import until

APP = """
import os, sqlite3, time
from flask import Flask

os.makedirs("data", exist_ok=True)
# Since Python 3.12, threads that run one cached statement at once get each other's rows.
db = sqlite3.connect("data/app.db", check_same_thread=False, isolation_level=None, cached_statements=0)
db.execute("create table if not exists notes (path)")
app = Flask(__name__)

@app.post("/add")
def add():
    for path in (os.path.abspath("data/app.db"), os.path.realpath("data/app.db")):
        db.execute("insert into notes values (?)", [path])
    return count()

@app.post("/count")
def count():
    return str(sum(os.path.exists(path) for path, in db.execute("select * from notes")) // 2)

@app.post("/slow")
def slow():
    add()
    while not db.execute("pragma user_version").fetchone()[0]:
        time.sleep(0.05)
    return count()

@app.post("/finish")
def finish():
    db.execute("pragma user_version = 1")
    return count()
"""
GOOD = "db.execute('select path from notes')"
DELETES = "db.execute('delete from notes')"
RENAMES = "db.executescript('drop table notes; create table notes (other)')"


class WayBack:
    """`image`: the base of a container; "" for the sandbox. A row counts while its path exists."""

    def __init__(self, cluster, folder, image=""):
        self.cluster, self.folder, self.image = cluster, folder, image
        self.address = until(lambda: cluster.members()[0]["http"], "the gateway")
        cluster.command("config", "back", "--volume", "data")
        self.deploy(GOOD)
        assert self.post("add") == 1

    def undo_a_migration(self):
        self.deploy(DELETES)
        restore = self.printed(self.run("rollback", "back"))
        self.run(*restore, fails=True)  # without consent
        assert self.post("count") == 0
        undo = self.printed(self.run(*restore, "--yes"))
        assert self.post("count") == 1
        redo = self.printed(self.run(*undo, "--yes"))
        assert self.post("count") == 0
        self.run(*redo, "--yes")

    def undo_one_that_the_old_version_cannot_read(self):
        count = self.post("add")
        self.deploy(RENAMES)
        self.run(*self.printed(self.run("rollback", "back", fails=True)), "--yes")
        assert self.post("count") == count

    def edit_the_files(self):
        count, saved = self.post("add"), self.folder / "saved"
        self.run("volume", "get", "back", str(saved))
        with closing(sqlite3.connect(saved / "data/app.db", isolation_level=None)) as db:
            db.execute("insert into notes select * from notes")
        self.run("volume", "put", "back", str(saved), fails=True)
        self.run("volume", "put", "back", str(saved / "data"), "--yes", fails=True)
        self.run("volume", "put", "back", str(saved), "--yes")
        assert self.post("add") == 2 * count + 1

    def copy_during_a_request(self):
        count = self.post("count")
        with ThreadPoolExecutor() as pool:
            slow = pool.submit(self.post, "slow")
            until(lambda: self.post("count") > count, "the request's start")
            during = self.fresh_consistency("during")
            assert self.post("finish") == slow.result()
        assert (during, self.fresh_consistency("after")) == ("busy", "clean")

    def fresh_consistency(self, name):
        return self.cluster.json("volume", "get", "back", str(self.folder / name))["consistency"]

    def copies(self):
        return [one["number"] for one in self.cluster.json("volume", "show", "back")["copies"]]

    def deploy(self, last_line):
        (project := self.folder / "project").mkdir(exist_ok=True)
        (project / "app.py").write_text(APP + last_line)
        if self.image:
            command = json.dumps(["gunicorn", "--preload", "--threads", "4", "--bind", "0.0.0.0:8000", "app:app"])
            lines = [f"FROM {self.image}", "WORKDIR /app", "COPY . .", "USER 1000", f"CMD {command}"]
            (project / "Dockerfile").write_text("\n".join(lines))
        self.run("deploy", "back", str(project), *(["--container"] if self.image else ["--web", "app:app"]))

    def run(self, *words, fails=False):
        done = self.cluster.run(*words, timeout_s=150)
        output = done.stdout + done.stderr
        assert bool(done.returncode) == fails, output
        return output

    def printed(self, output):
        found = re.search(r"`idunno (volume restore [^`]+)`", output) or pytest.fail(output)
        return found[1].split()

    def post(self, route):
        with urllib.request.urlopen(f"http://{self.address}/web/back/{route}", b"", timeout=90) as response:
            return json.load(response)
