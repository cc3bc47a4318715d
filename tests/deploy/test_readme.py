# The README's examples as they are written, with idunno installed outside the checkout: from a
# wheel, and from a git URL. It needs a package index, the hub, and the default ports.
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.harness import TOP
from tests.models.reader import matches

README = (TOP / "README.md").read_text()
WITHOUT_INSTALLS = re.sub(r"(?m)^.*\bpip install .*\n", "", README)  # the test makes the environment
EXAMPLES = re.findall(r"```(bash|python)\n(.*?)```", WITHOUT_INSTALLS, re.DOTALL)
OTHER_PACKAGES = re.search(r"^pip install (.*)$", README, re.MULTILINE)[1].split()
PIP = ["-m", "pip", "--quiet", "--disable-pip-version-check"]


def wheel(folder):
    subprocess.run([sys.executable, *PIP, "wheel", "--no-deps", "--wheel-dir", folder, TOP], check=True)
    return next(folder.glob("*.whl"))


def git_url(folder):
    return f"git+{TOP.as_uri()}"


def user_environment(home, venv):
    """A user with an empty home directory, who shares only the caches and pip's settings."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("IDUNNO_", "PYTHON"))}
    for name, folder in (("XDG_CACHE_HOME", ".cache"), ("XDG_CONFIG_HOME", ".config")):
        kept.setdefault(name, str(Path.home() / folder))
    return kept | {
        "HOME": str(home),
        "PATH": f"{venv / 'bin'}{os.pathsep}{kept['PATH']}",
        "HF_HUB_DISABLE_TELEMETRY": "1",
    }


@pytest.fixture(autouse=True)
def _free_port():
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind(("127.0.0.1", 8000))  # else the examples would ask somebody else's server


def test_the_first_block_answers_where_python3_is_newer_than_that_of_nodes(tmp_path):
    subprocess.run([TOP / "scripts/tools/pythons"], check=True)
    subprocess.run(["git", "clone", "--quiet", TOP, tmp_path / "clone"], check=True)
    install, request = re.findall(r"```bash\n(.*?)```", README, re.DOTALL)[:2]
    script = f"python3 --version\ntrap 'idunno down >&2' EXIT\n{install}{request}"
    user = {"env": user_environment(tmp_path, TOP / ".venv-pythons/3.15"), "cwd": tmp_path / "clone", "timeout": 900}
    done = subprocess.run(["bash", "-euc", script], capture_output=True, text=True, **user)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("Python 3.15.")
    assert any(matches(request.rpartition("# ")[2].strip(), line) for line in done.stdout.splitlines()), done.stdout


@pytest.mark.parametrize("source", [wheel, git_url])
def test_the_examples_print_what_the_readme_shows(source, tmp_path):
    venv, home = tmp_path / "venv", tmp_path / "home"
    home.mkdir()
    user = {"env": user_environment(home, venv), "cwd": home, "timeout": 900}
    subprocess.run([sys.executable, "-m", "venv", venv], check=True, **user)
    subprocess.run([venv / "bin" / "python", *PIP, "install", source(tmp_path), *OTHER_PACKAGES], check=True, **user)
    assert len(EXAMPLES) >= 5
    try:
        for language, code in EXAMPLES:
            shell = ["python", "-c"] if language == "python" else ["bash", "-euo", "pipefail", "-c"]
            done = subprocess.run([*shell, code], capture_output=True, text=True, **user)
            assert done.returncode == 0, code + done.stderr
            for shown in re.findall(r"^# (.*)$", code, re.MULTILINE):
                assert any(matches(shown, line) for line in done.stdout.splitlines()), done.stdout
    finally:
        subprocess.run(["idunno", "down"], check=False, **user)
    assert len((home / "again.csv").read_text().splitlines()) == 500_001
