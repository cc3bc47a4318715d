# A node that runs in the foreground, for tests of init and join.
from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


def installed_venv(tmp_path: Path) -> str:
    """The programs of this environment with a new stamp, so that the script installs nothing."""
    venv = tmp_path / "venv"
    venv.mkdir()
    for name in ("bin", "lib", "pyvenv.cfg"):
        (venv / name).symlink_to(Path(sys.prefix) / name)
    (venv / ".installed").touch()
    return str(venv)


@contextmanager
def running(*words: str, home: Path, **variables: str) -> Iterator[subprocess.Popen[bytes]]:
    """A command in the foreground of its own process; stopped with SIGTERM, as a service manager
    would."""
    environment = {**os.environ, "IDUNNO_HOME": str(home), **variables}
    process = subprocess.Popen(list(words), env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
    try:
        yield process
        process.send_signal(signal.SIGTERM)
        assert process.wait(timeout=15) == 0, f"{words} did not stop cleanly"
    finally:
        process.kill()
        process.communicate()
