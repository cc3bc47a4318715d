"""A volume's secondary on the nodes of a user without root, in a container and in the sandbox."""

import json

import pytest

from tests.cluster.harness import until
from tests.containers.drill.load import http_port
from tests.containers.drill.machines import CLUSTER, FILES, PYTHON, plain_machine
from tests.containers.engine import write_files

NODES = ("n1", "n2", "n3")
WAIT_S = 120
POST = (
    "import sys, urllib.request as u; sys.stdout.buffer.write(u.urlopen(sys.argv[1], sys.stdin.buffer.read()).read())"
)

SHELL = "#!/bin/sh\nprintf 'Content-Type: text/plain\\n\\n'\ncd /app && sh -ec \"$(cat)\" 2>&1\n"
DOCKERFILE = """FROM busybox
COPY shell /www/cgi-bin/
RUN mkdir -p /app/data /app/reset && cd /app && for f in changed deleted unchanged reset/old data/rows state.json; \\
    do echo image > $f; done && chown -R 1001 /app
WORKDIR /app
USER 1001
CMD ["httpd", "-f", "-p", "8080", "-h", "/www"]
"""
CHANGE = """
echo $row >> changed; echo $row >> new; echo $row >> data/rows; echo $row >> state.json
rm -rf deleted reset; mkdir reset; echo $row > reset/own; chmod 600 new
"""
SHOW = "for f in $(find . data/ -type f -o -name state.json | sed 's,^\\./,,' | sort -u); do echo $f $(cat $f); done"

FLASK = """
import json, os, sqlite3, tempfile
from flask import Flask, request
app = Flask(__name__)

@app.post("/")
def run():
    return json.dumps(eval(request.get_data(as_text=True)))

def add(row):
    os.makedirs("uploads", exist_ok=True)
    with sqlite3.connect("rows.db") as database:
        database.execute("CREATE TABLE IF NOT EXISTS rows (text)")
        database.execute("INSERT INTO rows VALUES (?)", [row])
    with tempfile.NamedTemporaryFile(delete=False) as upload:
        upload.write(row.encode())
    os.replace(upload.name, f"uploads/{row}")

def rows():
    return [[text for text, in sqlite3.connect("rows.db").execute("SELECT * FROM rows")], sorted(os.listdir("uploads"))]
"""


class App:
    """The model `m` on three nodes. `page` runs what is posted to it."""

    def __init__(self, machine, page=""):
        self.machine, self._page, self._living = machine, page, list(NODES)
        machine.idunno("up", "--nodes", len(NODES), "--http", http_port(NODES[0]))

    def post(self, text):
        url = f"http://127.0.0.1:{http_port(self._living[0])}/web/m/{self._page}"
        return self.machine.as_user(PYTHON, "-c", POST, url, given=text)

    def volume(self):
        return self.machine.idunno("volume", "show", "m")

    def processes_with_mount(self):
        """They are of any node."""
        tables = {one: self.machine.path(f"/proc/{one.pid}/mounts") for one in self.machine.processes()}
        return [one for one, table in tables.items() if _has_mount(table)]

    def lose_holder(self):
        until(lambda: self.volume()["secondary"], "a secondary", timeout_s=WAIT_S)
        volume, mounting = self.volume(), self.processes_with_mount()
        (node,) = [one for one in self.machine.processes() if f"--dir {CLUSTER}/{volume['node']}" in one.command]
        assert mounting
        assert node not in mounting
        self.machine.kill(node)
        self._living.remove(volume["node"])
        until(lambda: not {*mounting} & {*self.machine.processes()}, "the end of the mount", timeout_s=WAIT_S)
        until(lambda: self._is_ready_on(volume["secondary"]), "the promotion", timeout_s=WAIT_S)

    def _is_ready_on(self, node):
        volume = self.volume()
        return (volume["node"], volume["state"]) == (node, "ready")


def _has_mount(table):
    try:
        return any(row.split()[:3:2] == ["idunno", "fuse"] for row in table.read_text().splitlines())
    except OSError:  # the process has just ended
        return False


def deploy_flask(machine):
    app = App(machine)
    write_files(machine.files / "app", {"app.py": FLASK})
    machine.idunno("config", "m", "--volume", "uploads")
    machine.idunno("deploy", "m", f"{FILES}/app", "--no-container")
    return app


@pytest.mark.core
def test_a_containers_changed_new_and_deleted_files_outlast_its_node(engine, tmp_path):
    with plain_machine(tmp_path) as machine:
        machine.install_podman()
        app = App(machine, "cgi-bin/shell")
        engine.save(engine.build("secondary", DOCKERFILE, {"shell": SHELL}), machine.files / "image.tar").chmod(0o644)
        machine.idunno("config", "m", "--volume", "data", "--volume", "state.json")
        machine.idunno("deploy", "m", f"image:{FILES}/image.tar", "--port", 8080)
        until(lambda: app.volume()["secondary"], "a secondary", timeout_s=WAIT_S)
        assert app.post(f"row=first; {CHANGE}") == ""
        machine.as_user(PYTHON, "-m", "idunno", "exec", "m", "--", "sh", "-ec", f"row=second; {CHANGE}")
        app.lose_holder()
        assert app.post(SHOW).splitlines() == [
            "changed image first second",
            "data/rows image first second",
            "new first second",
            "reset/own second",
            "state.json image first second",
            "unchanged image",
        ]
        assert app.post("stat -c %u:%a new").split() == ["1001:600"]


@pytest.mark.core
def test_a_sandboxs_files_outlast_its_node(tmp_path):
    with plain_machine(tmp_path) as machine:
        app = deploy_flask(machine)
        until(lambda: app.volume()["secondary"], "a secondary", timeout_s=WAIT_S)
        status = json.loads(app.post("open('/proc/self/status').read()"))
        assert f"CapPrm:\t{0:016}" in status
        app.post("add('first'), add('second')")
        stored = app.post("os.path.abspath('uploads/first')")
        app.lose_holder()
        assert json.loads(app.post(f"open({stored}).read()")) == "first"
        assert json.loads(app.post("rows()")) == [["first", "second"], ["first", "second"]]


def test_without_the_device_an_app_runs_on_plain_folders_and_its_owner_learns_why(tmp_path):
    with plain_machine(tmp_path) as machine:
        machine.sudo("chmod", "600", "/srv/fuse")
        app = deploy_flask(machine)
        app.post("add('first')")
        assert json.loads(app.post("rows()")) == [["first"], ["first"]]
        assert not app.processes_with_mount()
        until(lambda: "/dev/fuse" in app.volume()["why_no_secondary"], "the reason", timeout_s=WAIT_S)
