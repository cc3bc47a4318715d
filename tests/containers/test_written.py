"""The Dockerfiles that idunno writes are built, and serve on a real cluster."""

from __future__ import annotations

import base64
import io
import json
import os
import shlex
import tarfile
import threading
import urllib.request
import zipfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from idunno.planner.builds.build import plan_build
from idunno.planner.dockerfiles import tools
from idunno.planner.runs.options import ProjectOptions
from tests.cluster.harness import Cluster, CommandFailed, free_ports
from tests.containers.engine import Engine, write_files

pytestmark = [pytest.mark.usefixtures("python314"), pytest.mark.timeout(900)]
Files = Mapping[str, str | bytes]
Deploy = Callable[..., Callable[..., str]]
NAME = "written"
PASSWORD = "pw-of-the-index"
FASTAPI = 'from fastapi import FastAPI\napp = FastAPI()\napp.get("/")(lambda: "served")\n'


def flask(answer: str = '"served"', imports: str = "sys") -> str:
    return f'import {imports}\nfrom flask import Flask\napp = Flask(__name__)\napp.get("/")(lambda: {answer})\n'


@pytest.fixture(autouse=True)
def _without_leftovers(engine: Engine) -> Iterator[None]:
    yield
    engine.podman("image", "prune", "--force")


@pytest.fixture
def deploy(cluster: Cluster, gateway: str, tmp_path: Path) -> Iterator[Deploy]:
    def call(path: str = "/", body: object = None) -> str:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{gateway}/web/{NAME}{path}", data, {"content-type": "application/json"})
        with urllib.request.urlopen(request, timeout=60) as response:
            return str(response.read().decode())

    def run(files: Files, *words: str) -> Callable[..., str]:
        cluster.command("deploy", NAME, str(write_files(tmp_path, files)), "--container", *words, timeout_s=800)
        return call

    yield run
    with suppress(CommandFailed):  # its build has failed
        cluster.command("undeploy", NAME, "--yes")


DJANGO = {
    "manage.py": """import os, sys
from django.core.management import execute_from_command_line
os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
execute_from_command_line(sys.argv)
""",
    "shop/__init__.py": "",
    "shop/settings.py": 'SECRET_KEY = "x"\nALLOWED_HOSTS = ["*"]\nROOT_URLCONF = "shop.urls"\n',
    "shop/urls.py": """from django.http import HttpResponse
from django.urls import path
urlpatterns = [path("", lambda request: HttpResponse("served"))]
""",
    "shop/wsgi.py": "from django.core.wsgi import get_wsgi_application\napplication = get_wsgi_application()\n",
}
LITSERVE = """import litserve as ls
class Api(ls.LitAPI):
    def setup(self, device): pass
    def predict(self, x): return x["word"] + "ed"
if __name__ == "__main__":
    ls.LitServer(Api(), accelerator="cpu").run(port=8000)
"""
BENTOML = """import bentoml
@bentoml.service
class Words:
    @bentoml.api
    def predict(self, word: str) -> str: return word + "ed"
"""
GRADIO = """import gradio as gr
gr.Interface(lambda word: word + "ed", "text", "text", api_name="predict").launch()
"""
APPS: dict[str, tuple[Files, str, Any, str]] = {
    "fastapi": ({"api/main.py": FASTAPI}, "/", None, "served"),
    "no-import-reaches-it": ({"app.v2.py": flask()}, "/", None, "served"),
    "procfile": (
        {"app.py": flask('os.environ["W"]', "os"), "Procfile": "web: W='a \"$b\"' gunicorn -b :$PORT app:app\r\n"},
        *("/", None, 'a "$b"'),
    ),
    "django": (DJANGO, "/", None, "served"),
    "litserve": ({"server.py": LITSERVE}, "/predict", {"word": "serv"}, "served"),
    "bentoml": ({"service.py": BENTOML}, "/predict", {"word": "serv"}, "served"),
    "gradio": (
        {"demo.py": GRADIO, "README.md": "---\nsdk: gradio\nsdk_version: 4.44.1\napp_file: demo.py\n---\n"},
        *("/config", None, '"4.44.1"'),
    ),
    "newest-gradio": ({"app.py": GRADIO}, "/gradio_api/api/predict", {"data": ["serv"]}, "served"),
    "streamlit": ({"app.py": 'import streamlit as st\nst.title("a")\n'}, "/_stcore/health", None, "ok"),
}


@pytest.mark.parametrize("name", APPS)
def test_each_framework_serves_without_a_list(deploy: Deploy, name: str) -> None:
    files, path, body, expected = APPS[name]
    assert expected in deploy(files)(path, body)


@pytest.mark.usefixtures("python38")
def test_an_app_gets_its_python_its_system_packages_and_its_lists_from_windows(deploy: Deploy) -> None:
    files: Files = {
        "app.py": flask('sys.version[:3] + subprocess.getoutput("jq -n 1+1")', "sys, subprocess, docopt"),
        "runtime.txt": "python-3.8.10",
        "packages.txt": "jq\r\n",
        "requirements.txt": "-r lists/base.txt\r\ndocopt==0.6.2\r\n".encode("utf-16"),
        "lists/base.txt": "flask\r\n",
    }
    assert deploy(files)() == "3.82"


def library(name: str, requires: str = "") -> dict[str, str]:
    project = f'[project]\nname = "{name}"\nversion = "1"\ndependencies = [{requires}]\n'
    build = '[build-system]\nrequires = ["setuptools"]\nbuild-backend = "setuptools.build_meta"\n'
    return {f"libs/{name}/pyproject.toml": project + build, f"libs/{name}/{name}.py": ""}


def test_pip_installs_local_packages_and_compiles_a_source_package(deploy: Deploy) -> None:
    files = {
        "app.py": flask(imports="own_helper, six, netifaces"),
        "requirements.txt": "flask\npywin32==306\nnetifaces==0.11.0\n-e ./libs/own_helper\n",
    }
    assert deploy(files | library("own_helper", '"six"'))() == "served"


PROJECT = """[project]
name = "shop"
version = "1"
requires-python = ">=3.11,<4"
dependencies = ["flask", "six==1.15.0", "own_helper{}"]
[project.optional-dependencies]
more = ["idna"]
[dependency-groups]
dev = ["iniconfig"]
"""
PIPFILE = """[packages]
flask = "*"
six = "==1.15.0"
own_helper = {path = "./libs/own_helper"}
[dev-packages]
iniconfig = "*"
[more]
idna = "*"
"""
SOURCE = 'own_helper = {path = "libs/own_helper"}\n'
DECLARATIONS = {
    "uv": {"pyproject.toml": f"{PROJECT.format('')}[tool.uv.sources]\n{SOURCE}"},
    "poetry": {"pyproject.toml": f"{PROJECT.format('')}[tool.poetry.dependencies]\n{SOURCE}"},
    "pipenv": {"Pipfile": PIPFILE},
    "pdm": {"pyproject.toml": PROJECT.format(" @ file:///${PROJECT_ROOT}/libs/own_helper")},
}


@pytest.mark.parametrize("tool", DECLARATIONS)
def test_each_installer_installs_its_lock(deploy: Deploy, engine: Engine, tmp_path: Path, tool: str) -> None:
    write_files(tmp_path, DECLARATIONS[tool] | library("own_helper"))
    packages = shlex.join([tool, tools.BESIDE.get(tool, tool)])
    lock = f"export REQUESTS_CA_BUNDLE=$SSL_CERT_FILE PDM_CHECK_UPDATE=false; pip install {packages} && {tool} lock"
    lock += " -G:all" if tool == "pdm" else ""
    engine.podman("run", "--rm", f"--volume={tmp_path}:/p", "--workdir=/p", "python:3.14-slim", "sh", "-c", lock)
    files = {
        "app.py": flask("{one.name: one.version for one in m.distributions()}", "own_helper, importlib.metadata as m"),
        "Procfile": f"web: {tool} run gunicorn app:app",
    }
    installed = json.loads(deploy(files, "--group=more" if tool == "pipenv" else "--extra=more")())
    assert installed["six"] == "1.15.0"
    assert installed.keys() & {"idna", "iniconfig", tool} == {"idna"}


@pytest.mark.parametrize("lock", ["uv.lock", "pylock.toml"])
def test_the_app_of_a_workspace_gets_its_members(deploy: Deploy, engine: Engine, tmp_path: Path, lock: str) -> None:
    root = '[tool.uv.workspace]\nmembers = ["libs/*"]\n[tool.uv.sources]\nown_helper = {workspace = true}\n'
    members = library("own_helper", '"six"') | library("app", '"flask", "own_helper"') | library("unused")
    write_files(tmp_path, members | {"pyproject.toml": root, "libs/app/app.py": flask(imports="own_helper, six")})
    script = "pip install uv && uv export --package app --output-file pylock.toml"
    engine.podman("run", "--rm", f"--volume={tmp_path}:/p", "--workdir=/p", "python:3.14-slim", "sh", "-c", script)
    assert deploy({}, "--requirements", str(tmp_path / lock))() == "served"


class _Index(SimpleHTTPRequestHandler):
    def do_GET(self) -> None:
        login = base64.b64encode(f"user:{PASSWORD}".encode()).decode()
        if self.path.startswith("/private") and self.headers["Authorization"] != f"Basic {login}":
            self.send_error(401)
        else:
            super().do_GET()


def wheel(index: str, name: str, version: str) -> Files:
    content, info = io.BytesIO(), f"{name}-{version}.dist-info"
    with zipfile.ZipFile(content, "w") as archive:
        archive.writestr(f"{name}.py", f"print({version!r})")
        archive.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
        archive.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        archive.writestr(f"{info}/RECORD", "")
    return {f"{index}/{name}/{name}-{version}-py3-none-any.whl": content.getvalue()}


@pytest.fixture
def index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """HOST:PORT of the user's index, which needs a password, and of a stand-in for PyTorch's."""
    wheels = {**wheel("private", "torch", "2.0"), **wheel("cpu", "torch", "2.0+cpu"), **wheel("private", "ours", "7")}
    handler = partial(_Index, directory=str(write_files(tmp_path / "index", wheels)))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        address = f"127.0.0.1:{server.server_port}"
        monkeypatch.setenv("PIP_INDEX_URL", f"http://user:{PASSWORD}@{address}/private")
        yield address
        server.shutdown()


def build(engine: Engine, scratch: Path, files: Files) -> str:
    """Builds the image NAME from the folder "project" beside `scratch`. Returns the output."""
    project = write_files(scratch.with_name("project"), files)
    planned = plan_build(project, ProjectOptions(command="python app.py"), lambda name, path: "")
    scratch.mkdir()
    return engine.podman("build", "--layers", "--tag", NAME, *planned.prepare(scratch))


@pytest.mark.parametrize("is_reachable", [True, False])
def test_the_cpu_build_of_torch_is_preferred(
    engine: Engine, index: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_reachable: bool
) -> None:
    address = index if is_reachable else f"127.0.0.1:{free_ports(1)}"
    monkeypatch.setenv("IDUNNO_TORCH_INDEX", f"http://{address}/cpu")
    build(engine, tmp_path / "build", {"app.py": "import torch", "requirements.txt": "torch==2.0"})
    assert engine.podman("run", "--rm", NAME).strip() == ("2.0+cpu" if is_reachable else "2.0")


def test_a_failed_install_fails_the_build_without_a_compiler(engine: Engine, index: str, tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="No matching distribution found for ours==8") as failure:
        build(engine, tmp_path / "build", {"app.py": "", "requirements.txt": "ours==8"})
    assert "Setting up" not in str(failure.value)


@pytest.mark.parametrize("other", [pytest.param("lib/a.py", marks=pytest.mark.core), "$odd[1].py"])
def test_an_image_has_no_password_and_a_change_of_code_is_small(
    engine: Engine, index: str, tmp_path: Path, other: str
) -> None:
    def saved() -> dict[str, bytes]:
        """All but the base image."""
        path = engine.save(NAME, tmp_path / "image.tar")
        with tarfile.open(path) as archive:
            small = {one.name: archive.extractfile(one) for one in archive if one.isfile() and one.size < 100e6}
            contents = {name: file.read() for name, file in small.items() if file}
        path.unlink()
        return contents

    files: Files = {
        "app.py": "",
        "requirements.txt": f"--extra-index-url http://user:{PASSWORD}@{index}/private\nours\n",
        other: "",
        "my weights.bin": os.urandom(2_000_000),
        **{f"static/{number}.png": os.urandom(50_000) for number in range(40)},
    }
    assert PASSWORD not in build(engine, tmp_path / "first", files)
    before = saved()
    assert not any(PASSWORD.encode() in content for content in before.values())

    code = "import ours, os; print(os.path.getsize('my weights.bin'), len(os.listdir('static')))"
    build(engine, tmp_path / "second", {"app.py": code})
    assert sum(len(content) for name, content in saved().items() if name not in before) < 100_000
    assert engine.podman("run", "--rm", NAME).split() == ["7", "2000000", "40"]
