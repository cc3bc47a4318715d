"""An owner ships changes to files that the app has changed too, and follows what idunno prints."""

import json
import re
import shlex
import urllib.request

from tests.cluster.harness import until

APP = """
import json, os, pathlib
from wsgiref.simple_server import make_server

def app(request, respond):
    if request["PATH_INFO"] == "/change":
        with open("data/prices.csv", "a") as file:
            file.write("+app")
        os.remove("data/my note.txt")
        pathlib.Path("data/index").write_text("stale")
    respond("200 OK", [("Content-Type", "application/json")])
    files = {path.name: path.read_text() for path in pathlib.Path("data").iterdir()}
    return [json.dumps({**files, "process": PROCESS}).encode()]

PROCESS = os.urandom(8).hex()
if __name__ == "__main__":
    make_server("0.0.0.0", 8000, app).serve_forever()
"""


class Conflicts:
    """`image`: the base of a container; "" for the sandbox."""

    def __init__(self, cluster, folder, image=""):
        self.cluster, self.folder, self.options = cluster, folder, [] if image else ["--web", "app:app"]
        self.address = until(lambda: cluster.members()[0]["http"], "the gateway")
        (folder / "data").mkdir(parents=True)
        (folder / "app.py").write_text(APP)
        if image:
            lines = f"FROM {image}", "WORKDIR /app", "COPY . .", "EXPOSE 8000", 'CMD ["python", "app.py"]'
            (folder / "Dockerfile").write_text("\n".join(lines))
            self.options = ["--container"]

    def run(self):
        self.deploy({"prices.csv": "1", "my note.txt": "1", "logo.svg": "1"})
        process = self.files("change")["process"]
        own = {"prices.csv": "1+app", "index": "stale"}

        refusal = self.deploy({"prices.csv": "2", "my note.txt": "2", "logo.svg": "2"}, fails=True)
        assert self.files() == {**own, "logo.svg": "1", "process": process}
        reset = self.printed(refusal)
        assert reset == ["volume", "reset", "shop", "data/my note.txt", "data/prices.csv"]
        assert self.printed(self.deploy({}, "--yes")) == reset
        self.deploy({"logo.svg": "3"})  # each change is asked once
        self.has(own | {"logo.svg": "3"})
        assert self.printed(self.command("rollback", "shop", "--to", "1")) == reset
        self.command("rollback", "shop", "--to", "3")

        process = self.files()["process"]
        self.command(*reset, fails=True)  # without consent
        self.command(*reset, "data/logo.svg", "--yes", fails=True)  # that one is not kept
        assert self.files()["process"] == process
        undo = self.printed(self.command(*reset, "data/index", "--yes"))
        self.has({"prices.csv": "2", "my note.txt": "2", "logo.svg": "3"})
        self.command(*undo, "--yes")
        self.has(own | {"logo.svg": "3"})

    def seed(self, folder):
        """An app without a volume gets one for an upload, but only with consent."""
        self.command("volume", "delete", "shop", "--yes")
        shipped = {name: text for name, text in self.files().items() if name != "process"}
        (folder / "data").mkdir(parents=True)
        (folder / "data/index").write_text("seed")
        self.command("volume", "put", "shop", str(folder), fails=True)
        assert self.cluster.json("volume", "ls") == []
        self.command("volume", "put", "shop", str(folder), "--yes")
        self.has(shipped | {"index": "seed"})

    def deploy(self, files, *options, fails=False):
        for name, text in files.items():
            (self.folder / "data" / name).write_text(text)
        return self.command("deploy", "shop", str(self.folder), *self.options, *options, fails=fails)

    def command(self, *words, fails=False):
        done = self.cluster.run(*words, timeout_s=300)
        assert bool(done.returncode) == fails, done.stderr
        return done.stderr

    def printed(self, text):
        return shlex.split(re.findall(r"`idunno (volume res[^`]+)`", text)[-1])

    def has(self, files):
        assert {name: text for name, text in self.files().items() if name != "process"} == files

    def files(self, path="files"):
        with urllib.request.urlopen(f"http://{self.address}/web/shop/{path}", data=b"", timeout=90) as response:
            return json.load(response)
