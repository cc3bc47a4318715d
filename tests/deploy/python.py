"""The Python of nodes on stand-in machines, whose Debian has an older one.

It is conda-forge's, in place of the one that uv downloads. That of the tests may lie in root's
home, or need libraries that another Debian lacks.
"""

import fcntl
import shutil
from pathlib import Path

from tests.cluster.harness import TOP
from tests.connectors.servers import program
from tests.deploy.programs import run

VERSION = (TOP / ".python-version").read_text().strip()
PREFIX = "/srv/python"
PROGRAM = f"{PREFIX}/bin/python{VERSION}"


def node_python(version: str = VERSION) -> Path:
    """The folder that a machine must have at PREFIX. It is kept in .venv-deploy."""
    folder = TOP / ".venv-deploy" / f"python{version}"
    folder.parent.mkdir(exist_ok=True)
    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # several test files may run at once
        if not folder.exists():
            unfinished = Path(f"{folder}.new")
            if unfinished.exists():
                shutil.rmtree(unfinished)
            place = ["--always-copy", "--prefix", unfinished, "--relocate-prefix", PREFIX]
            create = [program("micromamba"), "create", "--yes", *place, "--channel", "conda-forge"]
            run(*create, f"python={version}", timeout_s=1800, umask=0o022)
            for library in unfinished.glob("lib/libgomp.*"):  # it would hide that a machine lacks its own
                library.unlink()
            unfinished.rename(folder)
    return folder
