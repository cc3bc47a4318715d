"""The Dockerfile of a project that has none, and when a deploy suggests a container."""

from __future__ import annotations

import json
import os
import pickle
import re
import shlex
from pathlib import Path
from typing import Any

import pytest

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.cli.commands import deploy as deploy_command
from idunno.cli.common import command_offer
from idunno.cli.common.running import run
from idunno.client.deploy.dry_run import dry_run
from idunno.client.deploy.hint import HINTS, Hint
from idunno.client.deploy.request import DeployRequest
from idunno.features.refusals.client import stored_options
from idunno.models.findings import Finding, Gain, Kind
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import launch_in
from idunno.planner.builds.build import plan_build
from idunno.planner.dockerfiles.layers import LAYERS_MAX, data_layers
from idunno.planner.dockerfiles.writing import WrittenDockerfile
from idunno.planner.runs.options import ProjectOptions
from tests.containers.engine import write_files
from tests.unit.planner.projects.finding import PREDICT, Files, _in_a_project, contents, find  # noqa: F401
from tests.unit.planner.projects.writing import (
    APP,
    BENTO,
    FASTAPI,
    FLASK,
    GRADIO,
    IMAGE,
    OWN,
    STREAMLIT,
    _without_settings,  # noqa: F401
    write,
)


def command_of(written: WrittenDockerfile) -> str:
    return str(json.loads(written.text.splitlines()[-1].removeprefix("CMD "))[-1]).removeprefix("exec ")


@pytest.mark.parametrize(
    ("files", "command"),
    [
        (APP, "gunicorn app:app --bind 127.0.0.1:$PORT"),
        ({"main.py": FASTAPI, "ui.py": STREAMLIT}, "uvicorn main:app --port $PORT"),
        ({"main.py": "import fastapi\ndef make():\n    return fastapi.FastAPI()"}, "uvicorn main:make --factory"),
        ({"main.py": f"{FASTAPI}type Rows = list[int]\n"}, "uvicorn main:app"),
        ({"app.py": f"{FLASK}if __name__ == '__main__':\n    app.run()"}, "python app.py"),
        (APP | {"gunicorn.conf.py": "workers = 2"}, "gunicorn app:app --config gunicorn.conf.py"),
        (APP | {"Procfile": "web: python train.py && gunicorn app:app"}, "python train.py && gunicorn app:app"),
        (APP | {"start.sh": "gunicorn app:app"}, "start.sh"),
        (APP | {"start.sh": "source venv/bin/activate\ngunicorn app:app"}, "gunicorn app:app"),
        ({"Procfile": "web: mlflow models serve -m . -p $PORT"}, "mlflow models serve -m . -p $PORT"),
        ({"my demo.py": GRADIO}, "python 'my demo.py'"),
        ({"Start.py": STREAMLIT, "pages/a.py": STREAMLIT}, "streamlit run Start.py --server.port $PORT"),
        ({"service.py": BENTO + FASTAPI}, "bentoml serve service:B"),
        ({"s.py": BENTO, "bentofile.yaml": "service: s.py:A"}, "bentoml serve s:A"),
    ],
)
@pytest.mark.sampled
def test_the_command_is_the_projects_or_its_frameworks(files: Files, command: str) -> None:
    assert command_of(write(files)).startswith(command)


def test_a_command_brings_its_server_and_its_workers() -> None:
    written = write({"a.py": FASTAPI}, command="gunicorn -w 3 --worker-class=uvicorn.workers.UvicornWorker a:app")
    assert written.workers == 3
    assert "pip install fastapi gunicorn uvicorn\n" in written.text


@pytest.mark.parametrize(
    ("files", "python"),
    [
        ({}, OWN),
        ({".python-version": "3.9.7"}, "3.9"),
        ({"pyproject.toml": '[project]\nrequires-python = ">=3.8,<3.11"'}, "3.10"),
        ({"README.md": "---\ntitle: a: b\nsdk: gradio\npython_version: 3.10\n---"}, "3.10"),
        ({"requirements.txt": "numpy==1.19.5"}, "3.9"),
        ({"requirements.txt": "numpy~=1.19.0"}, "3.9"),
        ({"requirements.txt": "numpy==1.19.*"}, "3.9"),
        ({"requirements.txt": "scikit-learn==0.22.2.post1"}, "3.8"),
        ({"requirements.txt": "numpy==1.19.5", "runtime.txt": "python-3.10.1"}, "3.10"),
    ],
)
def test_the_python_is_the_declared_one(files: Files, python: str) -> None:
    assert write({**APP, **files}).text.startswith(f"FROM python:{python}-slim\n")
    assert write({}, python="3.13").text.startswith("FROM python:3.13-slim\n")


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"requirements.txt": "-r a/b.txt\r\n".encode("utf-16"), "a/b.txt": "flask"}, "COPY a/b.txt a/\n"),
        ({"requirements.txt": "-r requirements.txt\nsklearn\npywin32\npickle\nflask"}, "install scikit-learn flask g"),
        ({"requirements.txt": "flask @ file:///tmp/build/flask_1234567890123/work"}, "install flask gunicorn"),
        ({"requirements.txt": "torch==2.9.0\nnvidia-cublas-cu12==1\nflask"}, "install torch==2.9.0 flask g"),
        ({"requirements.txt": "flask==3 --hash=sha256:00"}, "&& pip install -c /tmp/pins gunicorn"),
        ({"requirements.txt": "-e .", "setup.py": "setup(name='a', install_requires=['six'])"}, "install six flask"),
        ({"requirements.txt": "./v/a-1-py3-none-any.whl", "v/a-1-py3-none-any.whl": ""}, "file:///app/v/a-1-py3"),
        ({"requirements.txt": "a @ git+https://example.com/a.git@v1\nopencv-python"}, "git libgl1 libglib2.0-0 "),
        ({"requirements.txt": "opencv-python==4.2.0.34"}, "libsm6 libxext6 libxrender1 "),
        ({"Aptfile": "jq # why\r\nlibgl1-mesa-glx\r\n"}, "recommends jq libgl1 "),
        ({"environment.yml": "dependencies:\n- flask=3.0\n- pip:\n  - six"}, "install 'flask==3.0.*' six g"),
        ({"pyproject.toml": '[project]\ndependencies = ["flask>2"]'}, "install 'flask>2' gunicorn"),
        ({"pyproject.toml": '[tool.poetry.dependencies]\nflask = "^3"'}, "poetry install"),
        ({"Pipfile": '[packages]\nflask = "*"'}, "pipenv install"),
        ({"requirements.txt": "Flask == 1.0.2"}, "'jinja2<3.1'"),
        ({"requirements.txt": "pandas==2.0.1"}, "'numpy<2'"),
        ({"app.py": f"import keras\n{FLASK}"}, "keras tensorflow"),
        ({"requirements.txt": "a @ https://example.com/a.zip?token=b"}, "/direct_url.json"),
    ],
)
@pytest.mark.sampled
def test_each_kind_of_list_is_installed_before_the_code(files: Files, expected: str) -> None:
    assert expected in write({"app.py": FLASK, **files}).text.partition("COPY . .")[0]


@pytest.mark.parametrize(
    ("files", "warning"),
    [
        ({"environment.yml": "channels:\n- a\ndependencies:\n- flask\n- gdal"}, "conda's packages gdal are not"),
        ({"app.py": f"import strange\n{FLASK}"}, "no package is guessed for strange"),
        ({"packages.txt": "$(id)"}, "is no name of a Debian package"),
        ({"Procfile": "worker: consume\nweb: gunicorn app:app"}, "`worker: consume` is not started"),
        ({"app.py": f"{FLASK}app.run(debug=True)"}, "shows tracebacks"),
    ],
)
def test_what_the_image_lacks_is_named(files: Files, warning: str) -> None:
    (only,) = map(str, write({"app.py": FLASK, **files}).findings)
    assert warning in only


@pytest.mark.parametrize(
    ("files", "options", "why"),
    [
        (APP, {"python": "3.11\nRUN id"}, "--python takes"),
        (APP, {"apt": ("jq; id",)}, "--apt takes"),
        (APP, {"groups": ("a",)}, "no list of packages with groups"),
        (APP, {"web": "gone:app"}, "no web app gone:app"),
        ({"model.py": PREDICT}, {}, "--command"),
        ({"a.py": GRADIO, "b.py": GRADIO}, {}, "idunno deploy churn . --web b.py --container"),
        (APP | {"requirements.txt": "-r gone.txt"}, {}, "does not exist"),
        (APP | {"requirements.txt": "-e ../other"}, {}, "which the build does not get"),
        (
            APP | {"bentofile.yaml": "python: {packages: ['a @ https://me:pw@example.com/a.zip']}"},
            {"web": "app:app"},
            "credentials",
        ),
        ({"bentofile.yaml": "- a"}, {}, "cannot be read"),
        ({"bentofile.yaml": "python: {packages: [[a]]}"}, {}, "cannot be read"),
        ({"app.py": FLASK, "pyproject.toml": '[project]\ndependencies = ["a\\nRUN id"]'}, {}, "control character"),
    ],
)
def test_bad_input_is_refused(files: Files, options: dict[str, Any], why: str) -> None:
    with pytest.raises(InvalidArgument, match=why):
        write(files, **options)


def saved_by(release: str) -> Files:
    model = pickle.dumps({"module": "sklearn.tree", "_sklearn_version": release})
    return {"app.py": f"{FLASK}open('m.pkl')", "m.pkl": model}


def test_no_attempt_to_install_does_without_the_release_that_saved_a_model() -> None:
    written = write({**saved_by("1.2.2"), "requirements.txt": "scikit-learn"})
    assert written.text.count("scikit-learn==1.2.2") == written.text.count("pip install") > 1
    assert written.findings == write({"requirements.txt": "scikit-learn==1.2.2"}).findings == []


@pytest.mark.parametrize(
    ("release", "files"),
    [
        ("1.7.2", {"requirements.txt": "scikit-learn==1.6.0"}),
        ("1.7.2", {"requirements.txt": "scikit-learn<1.7"}),
        ("1.7.2", {"requirements.txt": "scikit-learn\n-c pins.txt", "pins.txt": "scikit-learn==1.6.0"}),
        ("1.7.2", {"Pipfile": '[packages]\nscikit-learn = "*"'}),
        ("1.7.dev0", {"requirements.txt": "scikit-learn"}),
    ],
)
def test_another_release_than_the_saving_one_is_named(release: str, files: Files) -> None:
    assert f"{release} has saved m.pkl" in write({**saved_by(release), **files}).findings[0].text


def test_a_plain_project_gets_a_plain_dockerfile(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.lower().endswith(("_proxy", "_cainfo"))]:
        monkeypatch.delenv(name)
    lines = write(APP | {"requirements.txt": "flask\ngunicorn\nnumpy==2.3.2"}).text.splitlines()
    assert lines[3:-1] == ["COPY requirements.txt ./", "RUN pip install -r requirements.txt", "COPY . ."]
    for line in ("netifaces", "numpy==1.19.5", "numpy<1.20", "uvicorn[standard]==0.13.4"):
        assert "build-essential" in write({"requirements.txt": line}, python="3.11").text


@pytest.mark.parametrize("module", ["sqlite3", "distutils", "imghdr"])
def test_a_module_that_any_python_has_had_is_no_package(module: str) -> None:
    written = write({"app.py": f"import {module}\n{FLASK}", "requirements.txt": f"flask\n{module}\n"}, python="3.11")
    assert module not in written.text


def test_a_command_stays_text() -> None:
    command = 'echo "$A" \\\nRUN id <<EOF'
    assert command_of(write(APP, command=command)) == command


def test_the_index_is_a_secret_without_this_machines_paths(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PIP_INDEX_URL", "https://me:hunter2@index.example/simple")
    monkeypatch.setenv("PIP_CONSTRAINT", "/only/here.txt")
    monkeypatch.setenv("TOKEN", "of-the-list")
    (tmp_path / "netrc").write_text("machine git.example login a password pw1\nmachine bank login b password pw2\n")
    written = write(APP | {"requirements.txt": "a @ git+https://${TOKEN}@git.example/a.git"})
    secrets = b"".join(written.secrets.values()).decode()
    for word in ("hunter2", "of-the-list", "pw1"):
        assert word in secrets
        assert word in written.hidden
        assert word not in repr(written)
    assert "/only/here" not in secrets
    assert "pw2" not in secrets


def test_a_machines_index_makes_no_other_version(monkeypatch: pytest.MonkeyPatch) -> None:
    plain = plan_build(write_files(Path(), APP), ProjectOptions(), lambda name, path: "")
    monkeypatch.setenv("PIP_INDEX_URL", "https://me:hunter2@index.example/simple")
    other = plan_build(Path(), ProjectOptions(), lambda name, path: "")
    assert other.text != plain.text
    assert other.digest() == plain.digest()


def test_a_list_that_is_a_secret_changes_the_dockerfile_with_its_packages() -> None:
    lists = [f"-i https://me:{word}@index.example\n{name}" for word, name in ["1a", "2a", "2b"]]
    first, second, third = (write(APP | {"requirements.txt": one}).text for one in lists)
    assert first == second != third
    assert [line for line in first.splitlines() if line.startswith("COPY")] == ["COPY app.py ./"]


def test_code_is_copied_without_the_large_files() -> None:
    Path("uploads").mkdir()
    text = write({"app.py": FLASK, "a/m.py": "", "a/m.bin": bytes(10**6), "b/c/d.py": ""}).text
    assert "COPY a/m.bin a/\nRUN mkdir -p /app/uploads\nCOPY a/m.py a/\nCOPY app.py ./\nCOPY b/ b/\nCMD" in text
    assert "RUN rm -rf /app/a/m.bin\n" in write({"$odd[1].py": ""}).text


def test_large_files_and_folders_get_a_bounded_number_of_layers() -> None:
    sizes = {"app.py": 9, "a/m.py": 9, "a/m.pt": 10**9, "$odd": 9, **{f"data/{n}": 5000 for n in range(500)}}
    assert data_layers(sizes) == [["a/m.pt"], ["data/"]]
    assert len(data_layers({f"{n}.pt": 10**9 for n in range(500)})) == LAYERS_MAX


def suggested(files: Files, path: str = ".", **options: Any) -> list[str]:
    write_files(Path(), files)
    try:
        text = dry_run(DeployRequest("churn", path, project=ProjectOptions(**options)), path).hint
    except InvalidArgument as error:
        text = str(error)
    return [line.strip() for line in text.splitlines() if "--container" in line]


@pytest.mark.parametrize(
    "files",
    [
        APP | {"runtime.txt": "python-3.8.1"},
        APP | {"packages.txt": "ffmpeg"},
        APP | {"Dockerfile": f"{IMAGE}RUN python train.py"},
        APP | {"Dockerfile": f"{IMAGE}ENV MODELS=/opt/models"},
        APP | {"Dockerfile": f"{IMAGE}ENV A=b\nRUN apt-get install jq", "runtime.txt": "3.8"},
        APP | {"Procfile": "web: gunicorn -k gevent app:app"},
        APP | {"Procfile": "web: gunicorn --limit-request-line 0 app:app"},
        APP | {"requirements.txt": "git+https://example.com/a.git"},
        {"app.py": f"{FLASK}new syntax", ".python-version": "3.20"},
        {"app.py": GRADIO},
        {"app.py": STREAMLIT, "model.onnx": Path(__file__).read_bytes()},
        {"app.py": f"{FASTAPI}@app.websocket('/a')\ndef a(): pass"},
        {"app.py": GRADIO, "config.json": "", "pytorch_model.bin": ""},
        {"app.py": f"import model\n{GRADIO}", "model.py": PREDICT},
        {"ui.py": STREAMLIT, "utils.py": "import streamlit as st\ndef show(): st.write(1)"},
        {"a.py": STREAMLIT, "b.py": STREAMLIT, "README.md": "Run `streamlit run b.py`."},
        {"service.py": BENTO},
        {"service.py": BENTO, "bentofile.yaml": "service: service:B"},
        {"server.py": "import litserve as ls\nls.LitServer(api).run()"},
        {"plumber.R": "", "Dockerfile": "FROM rstudio/plumber\nCOPY . ."},
    ],
)
@pytest.mark.sampled
def test_what_a_container_fixes_gets_its_command_once(files: Files) -> None:
    assert suggested(files) == ["idunno deploy churn . --container"]
    assert suggested({}, container=False) == []


@pytest.mark.parametrize(
    "files",
    [
        APP,
        APP | {"Dockerfile": f"{IMAGE}VOLUME /tmp"},
        APP | {"Dockerfile": IMAGE, "Procfile": "web: gunicorn app:app\nworker: celery"},
        APP | {"Procfile": "web: gunicorn --timeout 300 app:app"},
        {"app.py": f"{FLASK}def typo(:"},
        {"model.py": PREDICT, "runtime.txt": "3.8", "ui.py": STREAMLIT},
        {"train.py": "print(1)", "Dockerfile": "FROM python:3.8\nCMD python train.py"},
        {"notes.txt": ""},
    ],
)
def test_no_container_is_suggested_where_it_would_not_help(files: Files) -> None:
    assert suggested(files) == []


def test_the_suggestion_keeps_the_options_that_apply() -> None:
    files = APP | {"Dockerfile": f"{IMAGE}RUN make", ".env": "A=1"}
    (command,) = suggested(files, web="app:app", relax=True, route="/p", env={"B": "a b"})
    assert shlex.split(command)[3:] == [".", "--route", "/p", "--env-file", ".env", "--env", "B=a b", "--container"]


@pytest.mark.parametrize(
    ("files", "web", "expected"),
    [
        ({"other.py": FLASK}, "other:app", "gunicorn other:app"),
        ({"b/app.py": FASTAPI}, "b/app.py:app", "uvicorn app:app --app-dir /app/b"),
        ({"Dockerfile": IMAGE}, "", IMAGE),
    ],
)
def test_the_command_for_a_stored_version_serves_the_same_app(files: Files, web: str, expected: str) -> None:
    stored = contents(find({**APP, **files}, web=web))
    options = stored_options("churn", launch_in(stored[ENTRY]), stored, in_container=True)
    assert expected in plan_build(Path(), options, lambda name, path: "").text


def test_a_script_is_suggested_with_its_project() -> None:
    files = {"ui.py": f"{PREDICT}{GRADIO}", "requirements.txt": "gradio"}
    assert suggested(files, "ui.py") == ["idunno deploy churn . --web ui.py --container"]


@pytest.mark.parametrize(
    ("is_terminal", "words", "reply", "status"),
    [(True, [], True, 0), (True, [], False, 1), (False, [], None, 1), (True, ["--yes"], None, 1)],
)
def test_only_a_terminal_offers_the_command(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    is_terminal: bool,
    words: list[str],
    reply: bool | None,
    status: int,
) -> None:
    def fail_in_the_sandbox(request: DeployRequest) -> None:
        if not request.project.container:
            hint, error, hints = Hint(request), ModelFailed("only wheels for Python 3.14 are installed"), HINTS.get()
            assert hints is not None
            hints.append(hint)
            hint.observed += [Finding.outside_container(Gain.ANY_PACKAGES, "", kind=Kind.FAILED_LOAD)]
            hint.add_to(error)
            raise error

    write_files(Path(), APP)
    monkeypatch.setattr(deploy_command, "_show_plan", fail_in_the_sandbox)
    monkeypatch.setattr(command_offer, "can_ask", lambda: is_terminal)
    monkeypatch.setattr("click.confirm", lambda *_, **__: pytest.fail("it has asked") if reply is None else reply)
    assert run(["churn", ".", "--dry-run", "--workers", "2", *words], deploy_command.deploy) == status
    assert capsys.readouterr().err.count("idunno deploy churn . --workers 2 ") == 1


@pytest.mark.parametrize("archive", ["vendor/a-1.0-py3-none-any.whl", "vendor/a-1.0.tar.gz"])
def test_uv_installs_a_local_archive_before_the_code_and_a_folder_after_it(archive: str) -> None:
    project = f"""project = {{name = "shop", dependencies = ["flask", "a", "b"]}}
[tool.uv.sources]\na = {{path = "{archive}"}}\nb = {{path = "b"}}"""
    files = {"app.py": FLASK, "pyproject.toml": project, archive: "", "b/pyproject.toml": "project.name = 'b'"}
    before, after = write(files).text.split("COPY . .")
    assert f"COPY {archive}" in before
    assert re.findall(r"--no-install-(?!recommends)\S+", before) == ["--no-install-workspace", "--no-install-package=b"]
    assert "-e /app/b" in after


def test_a_path_may_begin_with_the_projects_root() -> None:
    project = "[project]\ndependencies = ['a @ file:///${PROJECT_ROOT}/a-1-py3-none-any.whl']\n[tool.pdm.resolution]"
    assert (
        "a-1-py3-none-any.whl" in write({"app.py": FLASK, "pyproject.toml": project, "a-1-py3-none-any.whl": ""}).text
    )
