# Real servers on loopback, for the tests of connectors. A test whose server is not installed is
# skipped; `.ci/run` installs them all.
from __future__ import annotations

import glob
import os
import shutil
import socket
import subprocess
import time
from pathlib import Path

import pytest

from tests.cluster.harness import TOP

START_S = 60.0
FOLDERS = [str(TOP / ".venv-servers" / "bin"), *sorted(glob.glob("/usr/lib/postgresql/*/bin"), reverse=True)]


def program(name):
    found = shutil.which(name, path=os.pathsep.join([os.environ["PATH"], *FOLDERS]))
    if found is None:
        pytest.skip(f"{name} is not installed: see scripts/tools/")
    return found


class Server:
    """A process that listens on `port` of 127.0.0.1. It can be killed and started again."""

    def __init__(self, command, port, log: Path, **options):
        self.command, self.port, self.log, self._options = list(map(str, command)), port, log, options
        self.process = None

    def start(self):
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log, **self._options)
        deadline = time.monotonic() + START_S
        while self.process.poll() is None and time.monotonic() < deadline:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", self.port)) == 0:
                    return self
            time.sleep(0.02)
        self.kill()
        raise AssertionError(f"{self.command[0]} does not listen:\n{self.log.read_text()[-2000:]}")

    def kill(self):
        self.process.kill()
        self.process.wait()

    def __enter__(self):
        return self.start()

    def __exit__(self, *error):
        self.kill()
