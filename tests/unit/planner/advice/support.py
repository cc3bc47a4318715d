"""A small server named Polyglot, and the commands that a dry run prints for it."""

import io
import re
import shlex
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

import pytest

from idunno.cli.commands import deploy
from idunno.cli.common.running import run
from idunno.client.deploy.keeping import Kept
from tests.containers.engine import write_files
from tests.unit.planner.builds.support import FLASK

APP = {"app.py": FLASK, "requirements.txt": "flask\ngunicorn\n"}
SETUP = "WORKDIR /app\nRUN apt-get install -y espeak\nCOPY . .\nEXPOSE 8000\n"
START = 'ENTRYPOINT ["gunicorn", "app:app"]\n'
IMAGE = f"FROM python:3.11-slim\n{SETUP}{START}"
GPU_IMAGE = f"FROM nvidia/cuda:12.4.1-runtime-ubuntu22.04\n{SETUP}{START}"
SERVER = APP | {"Dockerfile": IMAGE}


@pytest.fixture(autouse=True)
def _without_a_cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(deploy, "_with_settings", lambda request: (Kept(request), False, None))


def readme(*lines):
    blocks = "\nOr:\n\n".join(f"```bash\n{line}\n```\n" for line in lines)
    return {"README.md": f"# Polyglot\n\nIt's easiest with Docker:\n\n{blocks}"}


def report(files, *words, status=0):
    write_files(Path(), files)
    with redirect_stdout(io.TextIOWrapper(io.BytesIO(), "utf-8")) as output, redirect_stderr(output):
        code = run(["demo", ".", "--dry-run", *words], deploy.deploy)
    output.seek(0)
    text = output.read()
    assert code == status, text
    return text


def printed(verb, text):
    """The words after the deployment's name, for each such command."""
    return [shlex.split(line) for line in re.findall(rf"(?m)^ +idunno {verb} demo (.*)", text)]


def first_deploy(files, *words, status=0):
    return printed("deploy", report(files, *words, status=status))[0]


def values(flag, words):
    return [words[at + 1] for at, word in enumerate(words) if word == flag]


def arguments(words):
    return words[words.index("--") + 1 :] if "--" in words else []


def volumes(text):
    return [path for words in printed("config", text) for path in values("--volume", words)]
