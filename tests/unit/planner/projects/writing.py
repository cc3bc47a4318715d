"""Small projects, and the Dockerfiles that idunno writes for them."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Any

import pytest

from idunno.planner.dockerfiles.writing import WrittenDockerfile, write_dockerfile
from idunno.planner.runs.options import ProjectOptions
from tests.containers.engine import write_files
from tests.unit.planner.projects.finding import Files

FLASK = "from flask import Flask\napp = Flask(__name__)\n"
FASTAPI = "from fastapi import FastAPI\napp = FastAPI()\n"
GRADIO = "import gradio as gr\ngr.Interface(str, 'text', 'text').launch()\n"
STREAMLIT = "import streamlit as st\nst.title('a')\n"
BENTO = "import bentoml\n@bentoml.service\nclass A: pass\n@bentoml.service()\nclass B: pass\n"
APP = {"app.py": FLASK, "requirements.txt": "flask\n"}
OWN = f"3.{sys.version_info.minor}"
IMAGE = f"FROM python:{OWN}-slim\nCOPY . .\nCMD gunicorn app:app\n"


@pytest.fixture(autouse=True)
def _without_settings(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in [name for name in os.environ if name.startswith(("PIP_", "UV_", "SSL_")) or "CA_BUNDLE" in name]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))


def write(files: Files, **options: Any) -> WrittenDockerfile:
    return write_dockerfile(write_files(Path(), files), ProjectOptions(model="churn", **options))
