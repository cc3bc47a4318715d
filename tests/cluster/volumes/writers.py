"""Small apps and models that write, or only seem to, and steady requests for them."""

from __future__ import annotations

import contextlib
import itertools
import json
import threading
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.harness import until
from tests.containers.engine import write_files

APP = """
import json, os, pathlib, sqlite3, tempfile, time
VERSION, PROCESS = %d, os.urandom(4).hex()

def add(_):
    upload = pathlib.Path(os.urandom(4).hex() + ".upload").resolve()
    upload.write_text("content")
    with sqlite3.connect("notes.db") as database:
        database.execute("create table if not exists notes (path)")
        database.execute("insert into notes values (?)", [str(upload)])

def rows(as_stored):
    paths = sqlite3.connect("notes.db").execute("select * from notes") if os.path.exists("notes.db") else []
    return sum(os.path.exists(path if as_stored else os.path.basename(path)) for (path,) in paths)

def scratch(seconds):
    with tempfile.NamedTemporaryFile(dir=".", suffix=".png") as file:
        file.write(b"image")
        file.flush()
        time.sleep(float(seconds))

def note(_):
    with open("app.log", "a") as file:
        file.write("served")

STEPS = {"add": add, "rows": rows, "scratch": scratch, "log": note, "version": lambda _: VERSION}
STEPS |= {"crash": lambda _: os.kill(os.getpid(), 9), "process": lambda _: PROCESS}

def app(environ, start):
    step, _, argument = environ["PATH_INFO"].strip("/").partition("/")
    answer = STEPS[step](argument) if step else ""
    start("200 OK", [])
    return [json.dumps(answer).encode()]
"""


class Notes:
    """A web app. A row counts only with its upload, of which it has the absolute path."""

    def __init__(self, cluster, folder, name):
        self.cluster, self.name, self.project = cluster, name, folder / name
        self._versions, self.rows = itertools.count(1), 0
        self._address = self._living_address()

    def write_version(self, ending=""):
        """Returns the words that deploy it."""
        write_files(self.project, {"app.py": APP % next(self._versions) + ending})
        return "deploy", self.name, str(self.project), "--web", "app:app", "--no-container"

    def deploy(self, *flags):
        self.cluster.command(*self.write_version(), *flags)

    def call(self, path):
        with urllib.request.urlopen(f"http://{self._address}/web/{self.name}/{path}", timeout=60) as response:
            return json.load(response)

    def ask_at(self, node):
        """Once it is ready, as a load balancer would."""

        def ready_address():
            address = next(one["http"] for one in self.cluster.members() if one["name"] == node)
            with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{address}/readyz", timeout=5):
                return address
            return None

        self._address = until(ready_address, f"the gateway of {node}")

    def add(self):
        self.call("add")
        self.rows += 1

    def crash(self):
        with contextlib.suppress(OSError):
            self.call("crash")

    def volume(self):
        return next((one for one in self.cluster.json("volume", "ls") if one["model"] == self.name), None)

    def worker(self):
        return next(one["workers"][0] for one in self.cluster.json("models") if one["model"] == self.name)

    def first_answer(self, path):
        """After the app, or a node, has ended."""

        def answer():
            with contextlib.suppress(OSError):
                return [self.call(path)]
            self._address = self._living_address()
            return None

        return until(answer, f"an answer of {self.name}", timeout_s=90)[0]

    def assert_has_rows(self, *, has_moved=False):
        """No process may answer without them. Another node has other absolute paths."""
        assert self.first_answer("rows" if has_moved else "rows/as-stored") == self.rows

    @contextlib.contextmanager
    def load(self, path, clients=3):
        """Yields the durations of the requests so far. None may fail."""
        durations, done = [], threading.Event()

        def send():
            while not done.is_set():
                began_s = time.monotonic()
                try:
                    self.call(path() if callable(path) else path)
                except urllib.error.HTTPError as error:
                    pytest.fail(f"request {len(durations) + 1} has failed with {error.code}: {error.read()}")
                durations.append(time.monotonic() - began_s)
                done.wait(0.01)

        with ThreadPoolExecutor(clients) as pool:
            senders = [pool.submit(send) for _ in range(clients)]
            try:
                yield durations
            finally:
                done.set()
            for sender in senders:
                sender.result()

    def _living_address(self):
        living = self.cluster.living()
        return next(one["http"] for one in self.cluster.members() if one["http"] and one["name"] in living)
