"""Which Dockerfile is built, how its container starts, and which options are refused."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

import idunno
from idunno.planner.builds.here_documents import without_here_documents
from idunno.planner.builds.versions import container_version
from tests.containers.engine import write_files
from tests.unit.planner.builds.support import BASE, FLASK, plan_of, version_of

COMPOSE = """services:
  worker: {build: {context: ., dockerfile: api/Dockerfile}, command: work}
  web:
    build: {context: ., dockerfile: api/Dockerfile, target: live, args: [A=1, FROM_SHELL, "B=${NOT_SET:-2}", NOT_SET]}
    command: serve --port ${PORT:-80}
    ports: ["80:80"]
    environment: {PASSWORD: hunter2, GIVEN: x}
    depends_on: [db]
"""


@pytest.fixture(autouse=True)
def in_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("is_given", [False, True])
@pytest.mark.parametrize(
    ("dockerfile", "text", "context"),
    [
        ("Containerfile", BASE, "."),
        ("Dockerfile.prod", BASE, "."),
        ("docker/Dockerfile", BASE, "."),
        ("api/Dockerfile", BASE, "api"),
        ("api/Dockerfile", "FROM base\nCOPY api/*.py .", "."),
    ],
)
def test_the_context_is_the_folder_that_the_dockerfile_expects(dockerfile, text, context, is_given):
    build = plan_of({dockerfile: text, "api/app.py": ""}, dockerfile if is_given else ".").build
    assert (build.text, build.context.root) == (text, Path(context))


def test_several_dockerfiles_are_a_choice_and_those_of_other_parts_are_not_built():
    with pytest.raises(idunno.InvalidArgument, match=r"idunno deploy NAME \./ui/Dockerfile"):
        plan_of({"nginx/Dockerfile": BASE, "ui/Dockerfile": BASE})
    assert plan_of({"app.py": FLASK, "requirements.txt": "flask"}).build.written


@pytest.mark.parametrize("path", [".", "api/Dockerfile"])
def test_compose_decides_the_build_and_the_command(path, monkeypatch, tmp_path_factory):
    monkeypatch.setenv("FROM_SHELL", "$3")
    files = {"compose.yaml": COMPOSE, "api/Dockerfile": 'FROM base AS live\nENTRYPOINT ["tini"]'}
    plan = plan_of(files, path, env={"GIVEN": "y"})
    words = plan.build.prepare(tmp_path_factory.mktemp("inputs"))
    assert words[2:-1] == ["--build-arg=A=1", "--build-arg=FROM_SHELL=$3", "--build-arg=B=2", "--target=live"]
    assert plan.build.context.root == Path()
    version = container_version(plan, None)
    assert version.run_files.launch.container.command == ("tini", "serve", "--port", "80")
    (warning,) = version.warnings
    assert "db are not started" in warning
    assert version.secrets["PASSWORD"] == "hunter2"
    assert b"hunter2" not in version.files[-1].content


@pytest.mark.parametrize(
    ("lines", "files", "workers"),
    [
        ("CMD gunicorn app:app", {}, 0),
        ("CMD gunicorn -w 4 installed:app", {}, 4),
        ("CMD gunicorn app:app", {"gunicorn.conf.py": "workers = 3"}, 3),
        ("ENV WEB_CONCURRENCY=2\nCMD uvicorn installed:app", {}, 2),
        ("CMD mlflow models serve --workers 2", {}, 2),
        ("CMD ./start.sh", {"start.sh": "streamlit run app.py"}, 1),
        ("CMD python ui.py", {"ui.py": "import gradio as gr"}, 1),
    ],
)
def test_the_command_says_how_many_workers_it_wants(lines, files, workers):
    assert version_of({"Dockerfile": BASE + lines, "app.py": FLASK, **files}).run_files.launch.workers == workers


def test_a_plain_app_has_no_differences_and_publishes_no_code():
    files = {"Dockerfile": BASE + "CMD gunicorn app:app\n", "app.py": FLASK}
    version = version_of(files | {"model.toml": 'example = "row.json"', "row.json": "{}"})
    assert version.warnings == []
    assert [file.name for file in version.files] == ["model.toml", "row.json", "idunno-entry.json"]

    files["Dockerfile"] += "VOLUME /data\nHEALTHCHECK CMD true"
    files["app.py"] += "@app.websocket('/ws')\ndef ws(): pass"
    (warning,) = version_of(files).warnings
    assert "HEALTHCHECK" in warning


@pytest.mark.parametrize(
    ("line", "words"), [("serve 'a b'", ("serve", "a b")), ("serve $PORT", ("/bin/sh", "-c", "serve $PORT"))]
)
def test_a_command_gets_a_shell_only_if_it_needs_one(line, words):
    assert version_of({"Dockerfile": BASE}, command=line).run_files.launch.container.command == words


@pytest.mark.parametrize(
    ("path", "options", "message"),
    [
        (".", {"port": 80}, "--port is for a container"),
        ("Dockerfile", {"relax": True}, "--relax does not apply"),
        ("Dockerfile", {"python": "3.9"}, "with its own Dockerfile"),
        ("Dockerfile", {"web": "a:b"}, "--command"),
        ("Dockerfile", {"api": "a"}, "takes no `--api`"),
        ("Dockerfile", {"command": "a 'b"}, "cannot be read"),
        ("Dockerfile", {"port": 70000}, "from 1 to 65535"),
        ("image:a", {"apt": "jq"}, "already built"),
        ("image:a", {"container": False}, "always runs in a container"),
        ("image:--help", {}, "not the name of an image"),
        ("image:", {}, "not the name of an image"),
        ("image:.", {}, "is a folder"),
        ("a.onnx", {"container": True}, "a.onnx --no-container"),
        ("a.tar", {"container": True}, "image:a.tar"),
        ("hf:a/b", {"container": True}, "a project on this machine"),
    ],
)
def test_what_cannot_apply_is_refused(path, options, message):
    files = {"Dockerfile": BASE, "a.onnx": "", "a.tar": ""}
    write_files(Path(), files)
    with pytest.raises(idunno.InvalidArgument, match=message):
        idunno.plan_deploy("app", path, **options)


@pytest.mark.parametrize(
    ("command", "code", "expected"),
    [
        ("python app.py", "import os, gradio as gr\ngr.Blocks().launch()", "Gradio"),
        ("uv run --frozen app.py", "import gradio\ngradio.Blocks().launch()", "Gradio"),
        ("python3 -u -m app", "from gradio import Blocks\nBlocks().launch()", "Gradio"),
        ("poetry run python app.py", "import gradio\ngradio.Blocks().launch()", "Gradio"),
        ("conda run -n ui python -m streamlit run app.py", "import streamlit", "Streamlit"),
        ("python app.py", "import gradio_client", ""),
    ],
)
def test_a_framework_with_sessions_is_recognised(command: str, code: str, expected: str) -> None:
    version = version_of({"Dockerfile": f"FROM python\nCOPY . .\nCMD {command}", "app.py": code})
    assert version.run_files.launch.container.framework == expected


@pytest.mark.parametrize(
    ("step", "script"),
    [
        ("<<-EOF\n\ta\n\tb\n\tEOF", "a\nb\n"),
        ("a && \\\n cat <<'PY' >f\n# $b\nPYTHON\nPY", "a && \\\n cat <<'PY' >f\n# $b\nPYTHON\nPY\n"),
        ("<<EOF\n#!/bin/bash\nEOF", None),
        ("cat <<A <<B\nA\nB", None),
        ("echo $((1<<n))", None),
    ],
)
def test_a_here_document_becomes_a_call_of_the_shell(step, script):
    around = "FROM a\nRUN b\nRUN --network=none {}\nCMD c\n".format
    assert without_here_documents(around(step)) == around(json.dumps(["/bin/sh", "-c", script]) if script else step)


GRADIO = "import gradio\ndemo = gradio.Blocks()\ndemo.launch(%s)\n"
STREAMLIT = "import streamlit as st\nst.title('a')\n"


@pytest.mark.parametrize(
    ("files", "port"),
    [
        ({"app.py": GRADIO % ""}, 7860),
        ({"app.py": GRADIO % "server_port=9000"}, 9000),
        ({"app.py": GRADIO % "server_port=int(os.getenv('PORT', 7860))"}, 0),
        ({"app.py": "serve_health(os.environ['PORT'])\n" + GRADIO % "server_port=9000"}, 0),
        ({"app.py": GRADIO % "", "Procfile": "web: python app.py"}, 7860),
        ({"app.py": GRADIO % "", "Dockerfile": BASE + "CMD python app.py"}, 0),
        ({"app.py": FLASK + GRADIO % "prevent_thread_lock=True" + "app.run(port=8000)"}, 0),
        ({"app.py": STREAMLIT}, 0),  # its command has $PORT
        ({"app.py": STREAMLIT, "Procfile": "web: streamlit run app.py"}, 8501),
        ({"app.py": FLASK, "Procfile": "web: gunicorn app:app -b 0.0.0.0:9000"}, 9000),
        ({"app.py": FLASK, "Procfile": "web: helper --port 9000 & gunicorn app:app"}, 0),
    ],
)
def test_the_port_of_a_written_dockerfiles_server_is_expected(files, port):
    container = version_of(files).run_files.launch.container
    assert (container.port_variable, container.port) == (port, 0)
