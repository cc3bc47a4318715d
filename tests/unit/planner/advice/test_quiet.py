"""A project that lacks nothing gets no warning."""

import re

import pytest

from tests.unit.planner.advice.support import (
    APP,
    FLASK,
    IMAGE,
    SERVER,
    _without_a_cluster,  # noqa: F401
    readme,
    report,
)

pytestmark = pytest.mark.slow

WAYS = pytest.mark.parametrize("words", [[], ["--verbose"], ["--container"]], ids=" ".join)
WITHOUT_BUILD = "image: python:3.11-slim\n    working_dir: /app\n    command: gunicorn app:app"


def compose(line, origin="build: ."):
    return {"compose.yaml": f"services:\n  web:\n    {origin}\n    {line}\n"}


def warnings(files, *words):
    return "\n".join(re.findall(r"(?m)^warning: .*", report(files, *words)))


@WAYS
@pytest.mark.parametrize(
    "files",
    [
        SERVER | compose("volumes: ['.:/app']"),
        SERVER | compose("volumes: ['./:/code:ro']"),
        SERVER | compose("volumes: ['./app.py:/app/app.py', './lib:/app/lib']") | {"lib/a.py": ""},
        APP | compose("volumes: ['.:/app']", WITHOUT_BUILD),
        SERVER | readme("docker build -t polyglot .\ndocker run -p 80:8000 -v $(pwd):/app polyglot"),
    ],
)
def test_a_mount_of_the_code_loses_nothing(files, words):
    assert "volume" not in warnings(files, *words)


def test_an_image_that_relies_on_the_mount_is_warned_of():
    files = APP | {"Dockerfile": IMAGE.replace("COPY . .", "COPY requirements.txt .")} | compose("volumes: ['.:/app']")
    assert ".:/app" in warnings(files, "--container")


@WAYS
@pytest.mark.parametrize("project", [(SERVER, "build: ."), (APP, WITHOUT_BUILD)], ids=["own image", "written"])
@pytest.mark.parametrize("entry", ["[API_KEY=]", "{API_KEY: ''}", "['API_KEY=${API_KEY:-}']"])
def test_a_variable_that_is_left_empty_is_not_missing(entry, project, words):
    files, origin = project
    assert "API_KEY" not in warnings(files | compose(f"environment: {entry}", origin), *words)


@WAYS
@pytest.mark.parametrize(("entry", "is_missing"), [("sync: false", True), ("value: ''", False)])
def test_a_variable_that_a_platform_supplies_is_missing(entry, is_missing, words):
    service = f"{{type: web, runtime: python, startCommand: gunicorn app:app, envVars: [{{key: REGION, {entry}}}]}}"
    assert ("REGION" in warnings(APP | {"render.yaml": f"services: [{service}]"}, *words)) == is_missing


@WAYS
@pytest.mark.parametrize(
    ("argument", "is_needed"),
    [("SIZE", False), ("SIZE=${SIZE}", False), ("SIZE=${BASE}-small", True), ("SIZE=${SIZE:?}", True)],
)
def test_a_build_argument_never_asks_for_a_variable(argument, is_needed, words):
    files = SERVER | {"Dockerfile": f"{IMAGE}ARG SIZE=small\n"} | compose("", f"build: {{args: ['{argument}']}}")
    text = warnings(files, *words)
    assert "--env" not in text
    assert ("--build-arg SIZE" in text) == is_needed or "--verbose" in words


def test_a_service_is_named_by_its_library_and_not_by_a_class_of_messages():
    code = f"{FLASK}\nfrom mistralai import UserMessage\nfrom google.genai import types\nUserMessage(); types.Part()\n"
    assert not warnings(APP | {"app.py": code})
    text = warnings(APP | {"app.py": f"{code}import groq\ngroq.Groq(api_key='a')\nUserMessage()\n"})
    assert "the API of groq," in text


@pytest.mark.parametrize("words", [[], ["--container"]])
@pytest.mark.parametrize("others", [APP, SERVER], ids=["written", "own image"])
@pytest.mark.parametrize("is_listed", [False, True])
def test_an_optional_client_needs_the_network_only_if_it_is_installed(is_listed, others, words):
    code = f"{FLASK}\ntry:\n    import openai\nexcept ImportError:\n    openai = None\ndef ask(): openai.OpenAI()\n"
    files = others | {"app.py": code, "requirements.txt": "flask\ngunicorn\n" + "openai\n" * is_listed}
    assert ("--network 443" in report(files, *words)) == is_listed
