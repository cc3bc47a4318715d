"""An app whose owner has declared no volume, and every way in which its process ends."""

from __future__ import annotations

import contextlib
import itertools
import json
import pickle
import sqlite3
import urllib.error
import urllib.request

from tests.cluster.harness import Cluster, free_ports, until
from tests.containers.engine import write_files

APP = """
import json, os, pathlib, pickle, sqlite3

PROCESS = os.urandom(4).hex()
databases = {name: sqlite3.connect(f"{name}.db", check_same_thread=False, isolation_level=None) for name in ("plain", "wal")}
databases["wal"].execute("pragma journal_mode = wal")
for database in databases.values():
    database.execute("create table if not exists notes (note text)")
index = pathlib.Path("index/notes.pkl")
ballast, shipped = [], "uploads/kept"
chroma = None
if os.path.exists("with-chroma"):
    import chromadb
    client = chromadb.PersistentClient("chroma", chromadb.Settings(anonymized_telemetry=False))
    chroma = client.get_or_create_collection("notes", embedding_function=None)

def pickled():
    return pickle.loads(index.read_bytes()) if index.exists() else []

def add(note):
    for database in databases.values():
        database.execute("insert into notes values (?)", [note])
    index.parent.mkdir(exist_ok=True)
    index.write_bytes(pickle.dumps([*pickled(), note]))
    if chroma is not None:
        chroma.add([note], [[1.0, 2.0]])
    pathlib.Path("uploads/seed").unlink(missing_ok=True)
    pathlib.Path("uploads", note).write_text(note)

def notes(_):
    found = {name: [row[0] for row in one.execute("select * from notes")] for name, one in databases.items()}
    found |= {"pickle": pickled(), "uploads": os.listdir("uploads")}
    return found | ({} if chroma is None else {"chroma": chroma.get(include=["embeddings"])["ids"]})

def grow(megabytes):
    ballast.append(b"x" * int(megabytes) * 10**6)

def fill(megabytes):
    pathlib.Path("large.bin").write_bytes(b"x" * int(megabytes) * 10**6)

STEPS = {"add": add, "fill": fill, "notes": notes, "grow": grow, "crash": lambda _: os.kill(os.getpid(), 9)}

def app(environ, start):
    step, _, argument = environ["PATH_INFO"].strip("/").partition("/")
    answer = STEPS[step](argument) if step in STEPS else PROCESS
    start("200 OK", [])
    return [json.dumps(answer).encode()]

if __name__ == "__main__":
    from wsgiref.simple_server import make_server
    make_server("", 8000, app).serve_forever()
"""
PATHS = ("plain.db", "wal.db", "index", "uploads")


def serving_cluster(nodes, **settings):
    cluster = Cluster(nodes)
    for name in cluster.names():
        cluster.configure(name, http=f"127.0.0.1:{free_ports(1)}", **settings)
    return cluster


def evict(folder, image=""):
    """Two apps outgrow the memory, and the one that gives way keeps its notes."""

    def evicted():
        return [one["model"] for one in cluster.json("status")["attention"] if one["kind"] == "state-lost"]

    with serving_cluster(1, model_memory="400MB") as cluster:
        apps = {name: Forgetful(cluster, folder / name, name=name, image=image) for name in ("one", "other")}
        notes = {}
        for name, app in apps.items():
            app.deploy()
            notes[name] = app.add()
        for app in apps.values():
            app.call("grow/220")
        name = until(evicted, "the eviction")[0]
        apps[name].assert_has(notes[name])


def notes_in(folder):
    """What each store has in the working directory of a saved set. Chroma is opened by its app."""
    found = {"pickle": pickle.loads((folder / "index/notes.pkl").read_bytes())}
    found["uploads"] = [path.name for path in (folder / "uploads").iterdir()]
    for name in ("plain", "wal"):
        with contextlib.closing(sqlite3.connect(folder / f"{name}.db")) as database:
            assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
            found[name] = [row[0] for row in database.execute("select * from notes")]
    return {store: set(notes) - {"kept"} for store, notes in found.items()}


class Forgetful:
    """The deployment `name`. With an `image` that has Python, it is a container."""

    def __init__(self, cluster, folder, *, name="notes", image="", packages=()):
        self.cluster, self.folder, self.name, self._image = cluster, folder, name, image
        self._numbers, self._notes = itertools.count(), set()
        self.paths = [*PATHS, *(["chroma"] if packages else [])]
        files = {"app.py": APP, "uploads/seed": "seed", "uploads/kept": "kept", "requirements.txt": "\n".join(packages)}
        files |= {"with-chroma": "yes"} if packages else {}
        if image:
            files["Dockerfile"] = f"FROM {image}\nWORKDIR /app\nCOPY . .\nEXPOSE 8000\nCMD python3 app.py\n"
        self.project = write_files(folder / f"project-{name}", files)

    def deploy(self, *flags):
        place = ["--container"] if self._image else ["--web", "app:app", "--no-container"]
        return self.said("deploy", self.name, str(self.project), *place, *flags)

    def said(self, *words):
        """What a command that succeeds has printed."""
        done = self.cluster.run(*words, timeout_s=600)
        assert done.returncode == 0, done.stderr
        return done.stderr + done.stdout

    def call(self, path=""):
        address = next(
            one["http"] for one in self.cluster.members() if one["http"] and one["name"] in self.cluster.living()
        )
        with urllib.request.urlopen(f"http://{address}/web/{self.name}/{path}", timeout=120) as response:
            return json.load(response)

    def process(self):
        """Its id; None while none answers."""
        with contextlib.suppress(OSError, StopIteration):
            return self.call()
        return None

    def add(self, count=2):
        notes = {f"note-{next(self._numbers)}" for _ in range(count)}
        for note in notes:
            self.call(f"add/{note}")
        self._notes |= notes
        return notes

    def assert_has(self, notes):
        found = self.call("notes")
        found["uploads"].remove("kept")
        assert {store: set(its) for store, its in found.items()} == dict.fromkeys(found, notes)

    def worker(self):
        return next(one["workers"][0] for one in self.cluster.json("models") if one["model"] == self.name)

    def rescued(self):
        """The working directory of each set, the oldest first."""
        saved = self.folder / f"saved-{next(self._numbers)}"
        sets = self.cluster.json("volume", "get", self.name, str(saved), "--discarded")
        assert sorted(path.name for path in saved.iterdir()) == sorted(one["name"] for one in sets)
        return [next((saved / one["name"]).glob("*/wal.db")).parent for one in sets]

    def assert_rescued(self, notes, position=-1):
        found = notes_in(self.rescued()[position])
        assert found == dict.fromkeys(found, notes)

    def survives(self, end):
        """The next process has every note so far."""
        self.add()
        before = self.process()
        end()
        until(lambda: self.process() not in (None, before), "another process", timeout_s=120)
        self.assert_has(self._notes)

    # -- the ends that are no command --------------------------------------------------------------

    def crash(self):
        with contextlib.suppress(urllib.error.HTTPError):
            self.call("crash")

    def exceed_memory(self):
        with contextlib.suppress(urllib.error.HTTPError):
            self.call("grow/600")

    def kill_node(self):
        self.cluster.kill(worker := self.worker())
        self.cluster.until_ports_are_free(worker)
        self.cluster.up()

    # -- the rounds --------------------------------------------------------------------------------

    def run_commands(self):
        name = self.name
        commands = [
            lambda: self.said("restart", name),
            lambda: self.said("config", name, "--env", "LEVEL=debug"),
            self.deploy,
            lambda: self.said("rollback", name),
            lambda: self.said("stop", name) + self.said("start", name),
            lambda: self.said("down", "--dir", str(self.cluster.directory)) + str(self.cluster.up()),
        ]
        for command in commands:
            self.survives(command)

    def run_faults(self):
        self.said("config", self.name, "--memory", "500MB")
        for fault in (self.crash, self.exceed_memory, self.kill_node):
            self.survives(fault)

    def declare_paths(self):
        self.survives(lambda: self.said("config", self.name, *(f"--volume={path}" for path in self.paths)))
        self.survives(lambda: self.said("restart", self.name))
