"""The CPU time to install a project's packages, against uv with bytecode.

    python -m bench hosting installs [lock] [loose] [--packages "fastapi NAME..."] [--port PORT]

The project is a FastAPI app with pandas and scikit-learn, or with `--packages`. Many small packages
are the harder case for idunno. `lock` has a uv.lock, and `loose` a requirements.txt without
versions.

It needs `uv` on the PATH and a package index, which must be the same for pip and uv. Each side
starts with empty caches, in a new cluster or virtual environment.

idunno's time is that of the command and of all the node's processes. Its install is a first deploy
minus a second one, which finds the packages installed. To show any cost that an install leaves for
later, the whole first deploy is also compared with uv's install plus an import of the app.

The sides do unequal work: uv compiles every file, while idunno skips the packages' `tests/`
folders, which are large in pandas and scikit-learn. A ratio is of times, so lower is better.
"""

from __future__ import annotations

import argparse
import os
import resource
import shutil
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from bench.support.online_load import family
from idunno.node.admin.up_and_down import down, up
from idunno.node.directory.identity import running_pid
from idunno.sdfs.core.environment_names import PACKAGE_CACHE

PACKAGES = "fastapi[standard] pandas scikit-learn joblib"
APP = """\
import importlib.util

from fastapi import FastAPI

for name in ("pandas", "sklearn.ensemble"):
    if importlib.util.find_spec(name.partition(".")[0]):
        importlib.import_module(name)
app = FastAPI()
"""
PYPROJECT = """\
[project]
name = "app"
version = "1"
requires-python = "=={python.major}.{python.minor}.*"
dependencies = {packages}
"""


def command_s(*words: str | Path, folder: Path, **variables: str) -> float:
    """Run a command, and return the CPU time of all its processes."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(words, cwd=folder, env=os.environ | variables, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(done.stderr)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def node_s(pid: int) -> float:
    """The CPU time of a node and its processes, including those that have ended."""
    ticks = 0
    for process in family(pid):
        with suppress(OSError):  # it has just ended
            ticks += sum(map(int, Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def write_project(project: Path, kind: str, packages: list[str]) -> None:
    project.mkdir(parents=True)
    (project / "main.py").write_text(APP)
    if kind == "loose":
        (project / "requirements.txt").write_text("\n".join(packages))
        return
    (project / "pyproject.toml").write_text(PYPROJECT.format(python=sys.version_info, packages=packages))
    command_s("uv", "lock", "--no-cache", "--python", sys.executable, folder=project)


def with_uv(project: Path, kind: str) -> tuple[float, float, int]:
    """The CPU times of the install and of the app's import, and the number of packages."""
    venv = project.with_name("venv")
    variables = {"VIRTUAL_ENV": str(venv), "UV_CACHE_DIR": str(project.with_name("cache"))}
    install = ["sync", "--frozen", "--active"] if kind == "lock" else ["pip", "install", "-r", "requirements.txt"]
    install_s = command_s("uv", "venv", "--python", sys.executable, venv, folder=project, **variables)
    install_s += command_s("uv", *install, "--compile-bytecode", folder=project, **variables)
    import_s = command_s(venv / "bin/python", "-B", "-c", "import main", folder=project)
    return install_s, import_s, len(list(venv.glob("lib/*/site-packages/*.dist-info")))


def with_idunno(project: Path, port: int) -> tuple[float, float, int]:
    """The CPU times of a first and a second deploy, and the number of packages."""
    directory = project.with_name("cluster")

    def deploy_s(name: str, pid: int) -> float:
        before_s = node_s(pid)
        words = sys.executable, "-m", "idunno", "deploy", name, project, "--cluster", directory
        return command_s(*words, folder=Path.cwd()) + node_s(pid) - before_s

    up(directory, 1, port, port + 1)
    try:
        pid = running_pid(directory / "n1") or 0
        return deploy_s("first", pid), deploy_s("second", pid), len(list(directory.glob("n1/environments/packages/*")))
    finally:
        down(directory)


def compare(project: Path, kind: str, port: int) -> None:
    uv_s, import_s, uv_count = with_uv(project, kind)
    first_s, second_s, count = with_idunno(project, port)
    print(f"{kind}: {count} packages, uv {uv_count}")
    for what, own_s, peer_s in (("install", first_s - second_s, uv_s), ("with the start", first_s, uv_s + import_s)):
        print(f"  {what}: idunno {own_s:.1f} s, uv {peer_s:.1f} s: {own_s / peer_s:.2f} times", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("kinds", nargs="*", default=["lock", "loose"])
    parser.add_argument("--packages", default=PACKAGES)
    parser.add_argument("--port", type=int, default=27_470)
    options = parser.parse_args()
    if unknown := set(options.kinds) - {"lock", "loose"}:
        parser.error(f"there is no project {min(unknown)}")
    if shutil.which("uv") is None:
        raise SystemExit("uv is the peer: install it (pip install uv)")
    for name in (PACKAGE_CACHE, "PYTHONDONTWRITEBYTECODE"):
        os.environ.pop(name, None)
    # Nothing is deleted before the end: that can make new files much slower to create.
    with tempfile.TemporaryDirectory(prefix="idunno-bench-") as folder:
        for number, kind in enumerate(options.kinds):
            project = Path(folder, str(number), "project")
            write_project(project, kind, options.packages.split())
            compare(project, kind, options.port)


if __name__ == "__main__":
    main()
