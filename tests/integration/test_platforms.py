# A system that idunno does not run on is named in one line, before anything was made there.
from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest


def run_on(system: str, program: str) -> subprocess.CompletedProcess[str]:
    """Run the program where Python says that it runs on `system`, without what only Linux has."""
    hidden = "import os, socket, sys; del os.posix_fallocate, os.fdatasync, socket.SO_PEERCRED"
    # These look at the system themselves, and are not what is tried here.
    loaded = "import asyncio, ctypes, pathlib, subprocess, uuid, webbrowser, click, rich.console"
    whole = f"{hidden}\n{loaded}\nsys.platform = {system!r}\n{program}"
    return subprocess.run([sys.executable, "-c", whole], capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize("arguments", [["up"], ["init", "--listen", "127.0.0.1:1"]], ids=["up", "init"])
@pytest.mark.sampled
def test_no_node_is_made_on_macos(arguments: list[str], tmp_path: Path) -> None:
    command = ["idunno", *arguments, "--dir", str(tmp_path / "node")]
    ended = run_on("darwin", f"sys.argv = {command!r}\nfrom idunno.cli.main import main; main()")
    assert (ended.returncode, ended.stdout) == (1, "")
    assert ended.stderr.startswith("error: nodes run on Linux, not on darwin: ")
    assert ended.stderr.count("\n") == 1
    assert not (tmp_path / "node").exists()


@pytest.mark.slow
def test_the_client_can_be_used_on_macos() -> None:
    ended = run_on("darwin", "import idunno.client.sync, idunno.fs; idunno.connect('127.0.0.1:1')")
    assert "idunno login 127.0.0.1:1" in ended.stderr.splitlines()[-1]


@pytest.mark.slow
def test_windows_is_named_at_import() -> None:
    assert run_on("win32", "import idunno").stderr.splitlines()[-1].startswith("ImportError: idunno runs on Linux")
