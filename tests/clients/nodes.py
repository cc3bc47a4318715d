# A real cluster for tests whose environment has a client, but not idunno.
from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).parents[2]
PYTHON = os.environ.get("IDUNNO_PYTHON", sys.executable)


def python(code, *words):
    done = subprocess.run(
        [PYTHON, "-c", code, *words], cwd=ROOT, capture_output=True, text=True, check=False, timeout=600
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def javascript(module, **variables):
    """What it prints, with the Node.js and the packages of scripts/tools/clients."""
    clients = ROOT / ".venv-clients"
    command = [clients / "bin/node", "--input-type=module"]
    return subprocess.check_output(
        command, input=module, cwd=clients, env=os.environ | variables, text=True, timeout=120
    )


class Nodes:
    def __init__(self, directory):
        self.directory = directory

    def command(self, *words):
        environment = os.environ | {"IDUNNO_CLUSTER": self.directory, "IDUNNO_HOME": f"{self.directory}/home"}
        command = [PYTHON, "-m", "idunno", *words, "--json"]
        done = subprocess.run(
            command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False, timeout=600
        )
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def pid(self, name):
        code = (
            "import sys, pathlib, idunno.node.directory.identity as i; print(i.running_pid(pathlib.Path(sys.argv[1])))"
        )
        return int(python(code, f"{self.directory}/{name}"))


@contextmanager
def running(count):
    with tempfile.TemporaryDirectory(prefix="idunno-test-") as directory:
        nodes = Nodes(f"{directory}/cluster")
        nodes.command("up", "--nodes", str(count), "--dir", nodes.directory, "--port", "31700")
        try:
            yield nodes
        finally:
            nodes.command("down", "--dir", nodes.directory)
