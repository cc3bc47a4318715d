"""A worker has uv download an interpreter, from a mirror that the test serves."""

import functools
import hashlib
import http.server
import json
import os
import tarfile
import threading
from pathlib import Path

import pytest

from idunno.base.errors import NoRoom
from idunno.worker.hosting.model_code import LacksPython
from idunno.worker.pythons.interpreters import Interpreters
from idunno.worker.storage.installed import Installed
from tests.pythons.interpreters import interpreter

RELEASES = "https://github.com/astral-sh/python-build-standalone/releases/download"
"""uv puts the mirror in its place."""
UNNEEDED = {"__pycache__", "site-packages", "test", "idlelib", "ensurepip", "tkinter", "lib2to3", "distutils"}


@pytest.fixture(scope="module")
def mirror(tmp_path_factory):
    """uv's settings for a mirror with one Python, which is packed from the tests' own."""
    folder, own = tmp_path_factory.mktemp("mirror"), interpreter("3.11")
    prefix = Path(own.prefix)
    libraries = [one for name in ("ffi", "ssl", "crypto", "z", "python3") for one in prefix.glob(f"lib/lib{name}.*")]
    with tarfile.open(folder / "cpython.tar.gz", "w:gz", compresslevel=1) as archive:
        for path in (Path(own.executable), prefix / "lib/python3.11", *libraries):
            name = f"python/{path.relative_to(prefix)}"
            archive.add(path, name, filter=lambda one: None if Path(one.name).name in UNNEEDED else one)
    major, minor, patch = map(int, own.release.split("."))
    machine = os.uname().machine
    download = {"name": "cpython", "arch": {"family": machine, "variant": None}, "os": "linux", "libc": "gnu"}
    download |= {"major": major, "minor": minor, "patch": patch, "prerelease": "", "variant": None}
    digest = hashlib.sha256((folder / "cpython.tar.gz").read_bytes()).hexdigest()
    download |= {"url": f"{RELEASES}/cpython.tar.gz", "sha256": digest}
    (folder / "downloads.json").write_text(json.dumps({f"cpython-{own.release}-linux-{machine}-gnu": download}))
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=folder)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield {
            "UV_PYTHON_INSTALL_MIRROR": f"http://127.0.0.1:{server.server_port}",
            "UV_PYTHON_DOWNLOADS_JSON_URL": str(folder / "downloads.json"),
        }
        server.shutdown()


def interpreters(folder, settings, bytes_max=10**9):
    """Those of a worker that sees no Python of the machine."""
    return Interpreters(Installed(folder, bytes_max), {"HOME": str(folder), "UV_MANAGED_PYTHON": "1", **settings})


async def test_it_is_downloaded_once_and_outlasts_a_restart_but_not_a_lack_of_space(tmp_path, mirror):
    steps = []
    async with interpreters(tmp_path, mirror).held("3.11", steps.append) as downloaded:
        assert (downloaded.version, len(steps)) == ("3.11", 1)
        assert Path(downloaded.prefix).is_relative_to(tmp_path)
    await Installed(tmp_path, 10**9).tidy(stored=set())
    offline = {"UV_PYTHON_DOWNLOADS": "never"}
    async with interpreters(tmp_path, offline).held("3.11", pytest.fail) as again:
        assert again == downloaded
    await Installed(tmp_path, 10**6).tidy()
    assert not Path(downloaded.prefix).exists()


async def test_it_counts_towards_the_space_for_packages(tmp_path, mirror):
    with pytest.raises(NoRoom, match="environments_disk"):
        async with interpreters(tmp_path, mirror, 10**6).held("3.11", print):
            pass


async def test_a_python_that_the_mirror_lacks_fails_with_the_line_that_installs_it(tmp_path, mirror):
    with pytest.raises(LacksPython, match=r"uv python install 3\.12`"):
        async with interpreters(tmp_path, mirror).held("3.12", print):
            pass
    assert not list(tmp_path.glob("work/*"))
