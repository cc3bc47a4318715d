"""The commands tell an app's owner what its sandbox has refused."""

from __future__ import annotations

import subprocess
import sys
import urllib.request

import pytest

from idunno.sandbox.child import confine
from tests.cluster.harness import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(bool(confine.why_not()), reason=confine.why_not())]

APP = """import os
from flask import Flask
app = Flask(__name__)
os.system("tesseract")
@app.get("/")
def upload():
    os.system("ffmpeg")
    return "converted"
"""


def test_refusals_reach_the_commands(tmp_path):
    def warnings(*words):
        command = [sys.executable, "-m", "idunno", *map(str, words)]
        done = subprocess.run(
            command, env=cluster.environment(), capture_output=True, text=True, timeout=120, check=False
        )
        printed.append(done.stdout + done.stderr)
        lines = [line for line in (done.stdout + done.stderr).splitlines() if line.startswith("warning: ")]
        seen = [line for line in lines if "it may run" not in line]  # that is read from the code
        return {name for name in ("tesseract", "ffmpeg") if name in str(seen)}

    def upload():
        urllib.request.urlopen(cluster.json("models", "a")["urls"][-1], timeout=60).close()

    printed = []
    (tmp_path / "requirements.txt").touch()
    (tmp_path / "app.py").write_text(APP)
    with Cluster(1) as cluster:
        assert warnings("deploy", "a", tmp_path) == {"tesseract"}
        upload()
        assert not warnings("restart", "a")
        assert warnings("models", "a") == {"tesseract", "ffmpeg"}

        assert warnings("deploy", "a", tmp_path, "--env", "RELEASE=2") == {"tesseract", "ffmpeg"}  # its page is tried

        (tmp_path / "app.py").write_text(APP + "raise KeyError('to allow it, deploy with `--network 22`')")
        assert warnings("deploy", "a", tmp_path) == {"tesseract"}
        commands = [line for line in printed[-1].splitlines() if line.startswith("  idunno ")]
        assert "--container" in str(commands)
        assert "--network" not in str(commands)

        cluster.command("undeploy", "a", "--yes")
        (tmp_path / "app.py").write_text(APP.replace("os.system", "print"))
        assert not warnings("deploy", "a", tmp_path) | warnings("models", "a")
