"""FAISS, Chroma, SQLite and DuckDB take steady writes through every kind of stop."""

import json
import signal
import urllib.request

import pytest

from tests.cluster.harness import until
from tests.cluster.volumes.drill import Drill
from tests.containers.engine import web_image_with, write_files

pytestmark = pytest.mark.cluster
PACKAGES = ("faiss-cpu", "chromadb", "duckdb")
STORES = """
import os, sqlite3
import chromadb, duckdb, faiss, numpy

def open_index(path):
    return faiss.read_index(path) if os.path.exists(path) else faiss.IndexIDMap(faiss.IndexFlatL2(512))

class Stores:
    def __init__(self, data):
        self.sqlite = sqlite3.connect(f"{data}/notes.db", check_same_thread=False, isolation_level=None)
        self.duckdb = duckdb.connect(f"{data}/events.duckdb")
        for db in (self.sqlite, self.duckdb):
            db.execute("create table if not exists notes (number integer)")
        client = chromadb.PersistentClient(f"{data}/chroma", chromadb.Settings(anonymized_telemetry=False))
        self.chroma = client.get_or_create_collection("notes", embedding_function=None)
        self.eager, self.lazy = open_index(f"{data}/eager.faiss"), open_index(f"{data}/lazy.faiss")

    def add(self, number):
        vectors = numpy.random.default_rng(number).random((1, 512), "float32")
        for db in (self.sqlite, self.duckdb):
            db.execute("insert into notes values (?)", [number])
        self.chroma.add([str(number)], vectors)
        for index in (self.eager, self.lazy):
            index.add_with_ids(vectors, numpy.array([number]))
        faiss.write_index(self.eager, "data/eager.faiss")

    def numbers(self):
        assert self.sqlite.execute("pragma integrity_check").fetchall() == [("ok",)]
        found = {"chroma": sorted(map(int, self.chroma.get(include=["embeddings"])["ids"]))}
        for name in ("sqlite", "duckdb"):
            found[name] = sorted(row[0] for row in getattr(self, name).execute("select * from notes").fetchall())
        for name in ("eager", "lazy"):
            found[name] = sorted(faiss.vector_to_array(getattr(self, name).id_map).tolist())
        return found
"""
APP = """
import contextlib, threading, time, uuid
import faiss
from fastapi import FastAPI
from stores import Stores

LABEL = %s
stores, lock, process = Stores("data"), threading.Lock(), uuid.uuid4().hex

@contextlib.asynccontextmanager
async def lifespan(app):
    yield
    with open("data/lazy.faiss", "wb") as file:
        time.sleep(8)  # as for a large index
        file.write(faiss.serialize_index(stores.lazy))

app = FastAPI(lifespan=lifespan)

@app.post("/notes/{note}")
def add(note: str):
    with lock:
        stores.add(int(note.split("-")[1]))
        return {"process": process, "at": time.time(), "label": LABEL}

@app.get("/numbers")
def numbers():
    with lock:
        return stores.numbers()
"""
OPEN_COPIES = """
import glob, json
print(json.dumps([Stores(data).numbers() for data in glob.glob("/copies/*/data")]))
"""


class LibraryDrill(Drill):
    """One index is rewritten by each request, and the other only at shutdown."""

    def steps(self, *, is_whole):
        return [self.change_versions, self.move, self.unload, self.restart_holder, self.down_and_up, self.copy_often]

    def deploy(self, label):
        files = {"app.py": APP % label, "stores.py": STORES, "requirements.txt": "\n".join([*PACKAGES, "fastapi"])}
        if self.image:
            files["Dockerfile"] = f"FROM {self.image}\nWORKDIR /app\nCOPY . .\nCMD uvicorn app:app --port 8000\n"
        flags = ["--container"] if self.image else ["--web", "app:app"]
        self.cluster.command("deploy", "notes", str(write_files(self.project, files)), *flags, timeout_s=600)

    def unload(self):
        with self.writing():
            self.call("/v2/repository/models/notes/unload", b"")
            self.call("/v2/repository/models/notes/load", b"")

    def restart_holder(self):
        holder = self.holder()
        with self.writing(without=holder) as failures:
            self.end_node(holder, signal.SIGTERM)
            self.cluster.start_node(holder)
        assert not failures, failures

    def down_and_up(self):
        with self.writing():
            self.cluster.down()
            self.cluster.up()
        until(lambda: self.cluster.json("volume", "ls")[0]["state"] == "ready", "the holder's return")

    def copy_often(self):
        with self.writing() as failures:
            for turn in range(8):
                saved = self.cluster.json("volume", "get", "notes", f"{self.folder}/copies/fresh-{turn}")
                assert saved["consistency"] == "clean"
        assert not failures, failures

    def check_rows(self):
        acknowledged = {int(note.split("-")[1]) for note in self.acknowledged}
        for store, numbers in json.loads(self.call("/web/notes/numbers")).items():
            assert not acknowledged - set(numbers), f"{store} has lost acknowledged writes"
        for copy in self.cluster.json("volume", "show", "notes")["copies"]:
            saved = self.folder / f"copies/{copy['number']}"
            if copy["consistency"] == "clean" and not saved.exists():
                self.cluster.command("volume", "get", "notes", str(saved), "--copy", str(copy["number"]))

    def delete(self):
        self.cluster.command("undeploy", "notes", "--delete-volume", "--yes")

    def call(self, path, body=None):
        with urllib.request.urlopen(f"http://{self.addresses['n1']}{path}", body, timeout=120) as response:
            return response.read()


@pytest.mark.parametrize("place", ["sandbox", "container"])
def test_no_write_is_lost_and_the_libraries_open_every_clean_copy(tmp_path, engine, place, record_property):
    image = web_image_with(" ".join(PACKAGES))
    drill = LibraryDrill(tmp_path, image if place == "container" else "")
    drill.run()
    mount = f"--volume={tmp_path}/copies:/copies"
    copies = json.loads(
        engine.podman("run", "--rm", "--network=none", mount, image, "python", "-c", STORES + OPEN_COPIES)
    )
    record_property("writes and copies", (len(drill.acknowledged), len(copies)))
    assert len(copies) > 10
    for found in copies:
        assert found["sqlite"] == found["duckdb"] == found["chroma"] == found["eager"]
