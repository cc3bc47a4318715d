# The repository's scripts, with programs that only write down how they were called.
from __future__ import annotations

import contextlib
import select
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from idunno.base.version import NODE_PYTHON
from idunno.node.directory.identity import Identity, new_node_id, write_identity
from tests.integration.base.installing.support import BASH, link_programs, run, write_programs

TOP = Path(__file__).resolve().parents[2]


@pytest.fixture
def venv(tmp_path: Path) -> Path:
    """As `scripts/environment` leaves it."""
    programs = tmp_path / "venv" / "bin"
    programs.mkdir(parents=True)
    (programs.parent / f"lib/python{NODE_PYTHON}").mkdir(parents=True)
    for name, code in (("python", ":"), ("idunno", 'echo "$@" >&2')):
        (programs / name).write_text(f"#!/bin/sh\n{code}\n")
        (programs / name).chmod(0o755)
    (tmp_path / "venv" / ".installed").touch()
    return programs.parent


@pytest.fixture
def run_process(tmp_path: Path, venv: Path) -> Callable[..., tuple[int, list[str]]]:
    """Its status, and what `idunno` was told."""

    def run(*arguments: str) -> tuple[int, list[str]]:
        ended = subprocess.run(
            [TOP / "scripts" / "run_process", *arguments],
            cwd=tmp_path,
            env={"PATH": "/usr/bin:/bin", "IDUNNO_VENV": str(venv)},
            capture_output=True,
            text=True,
            timeout=30,
        )
        return ended.returncode, ended.stderr.splitlines()

    return run


def test_run_process_takes_the_directory_of_a_neighbour(
    tmp_path: Path, run_process: Callable[..., tuple[int, list[str]]]
) -> None:
    """That is what `idunno join` asks for where nodes of several clusters run."""
    (tmp_path / "first").mkdir()
    assert run_process("first") == (0, ["join first --dir process --json", "node run --shell --dir process"])
    status, said = run_process("10.0.0.1:7400")
    assert (status, said[0].startswith("Usage: ")) == (2, True)


def test_run_process_leaves_the_nodes_of_a_cluster_that_was_deleted_alone(
    tmp_path: Path, run_process: Callable[..., tuple[int, list[str]]]
) -> None:
    for name, cluster in (("introducer", "ab" * 16), ("process", "cd" * 16), ("process2", "ab" * 16)):
        (tmp_path / name).mkdir()
        write_identity(tmp_path / name, Identity(1, cluster, new_node_id()))
    assert run_process() == (0, ["node run --shell --dir process2"])


@contextlib.contextmanager
def held_at_first_command(count, words, venv):
    """Start a script `count` times at once. Gives the first line of each, where `idunno` waits."""
    (venv / "bin" / "idunno").write_text('#!/bin/sh\necho "$@" >&2\nread -r _\n')
    options = {"cwd": venv.parent, "env": {"PATH": "/usr/bin:/bin", "IDUNNO_VENV": str(venv)}, "text": True}
    command = [TOP / "scripts" / words[0], *words[1:]]
    with contextlib.ExitStack() as stack:
        started = [
            stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE, **options))
            for _ in range(count)
        ]
        assert all(select.select([script.stderr], [], [], 60)[0] for script in started)
        yield [script.stderr.readline().split() for script in started]


@pytest.mark.parametrize("arguments", [[], ["127.0.0.1:7400", "TOKEN"]])
def test_processes_that_start_at_once_get_a_directory_each(arguments, venv):
    with held_at_first_command(3, ["run_process", *arguments], venv) as commands:
        assert {words[words.index("--dir") + 1] for words in commands} == {"process", "process2", "process3"}


@pytest.mark.parametrize("words", [["run_introducer"], ["run_process", "127.0.0.1:7400", "TOKEN", "named"]])
def test_only_one_script_creates_the_node_of_a_named_directory(words, venv):
    with held_at_first_command(2, words, venv) as commands:
        assert sum("--dir" in words for words in commands) == 1


@pytest.mark.parametrize(("extras", "is_pinned"), [("", True), ("test,docs", True), ("models", False)])
def test_the_constraints_reach_the_install_but_no_node(venv: Path, extras: str, is_pinned: bool) -> None:
    (venv / ".installed").unlink()
    (venv / "bin" / "python").write_text('#!/bin/sh\necho "$@" >&2\n')
    variables = {"PATH": "/usr/bin:/bin", "IDUNNO_VENV": str(venv), "extras": extras}
    command = ["bash", "-euc", "source scripts/environment; env"]
    done = subprocess.run(command, cwd=TOP, env=variables, capture_output=True, text=True, check=True)
    assert ("scripts/install.py -e" in done.stderr, "pip install" in done.stderr) == (is_pinned, not is_pinned)
    assert "constraints.txt" not in done.stdout


@pytest.mark.parametrize("missing", ["redis-server", "seaweedfs", "prom", "mesa-lavapipe", None])
@pytest.mark.sampled
def test_a_server_that_cannot_be_installed_is_a_failure(tmp_path, missing):
    install = f'case "$*" in *" {missing}"*) exit 1;; esac'
    programs = {"id": "echo 0", "apt-get": install, "micromamba": install}
    programs |= {"mktemp": "echo .", "dpkg-deb": "", "install": "", "rm": ""}
    shutil.copytree(TOP / "scripts", tmp_path / "scripts")
    write_programs(tmp_path / "bin", **programs)
    link_programs(tmp_path / "bin", "dirname", "env", "uname")
    ended = run(BASH, "scripts/tools/servers", cwd=tmp_path, env={"PATH": str(tmp_path / "bin")})
    assert ended.returncode == (1 if missing else 0), ended.stderr
