"""The report of a dry run, and the guesses in its command."""

import json

import pytest

import idunno
from idunno.cli.common.plan_report import FILES_SHOWN
from idunno.planner.advice import guesses
from tests.unit.planner.advice.support import (
    APP,
    IMAGE,
    SERVER,
    _without_a_cluster,  # noqa: F401 - a fixture
    first_deploy,
    printed,
    readme,
    report,
    values,
    volumes,
)
from tests.unit.planner.builds.support import FLASK

STEPS = [f"make part{number}" for number in range(5)]
LONG_BUILD = APP | {"Dockerfile": IMAGE + "".join(f"RUN {step}\n" for step in STEPS)}
CHAT = FLASK + "import os, openai\nclient = openai.OpenAI(api_key=os.environ['OPENAI_API_KEY'])\n"
ENCODER = FLASK + "from sentence_transformers import SentenceTransformer\nSentenceTransformer('acme/encoder')\n"


def test_the_report_is_on_the_recommended_plan():
    text = report(LONG_BUILD)
    assert printed("deploy", text) == [[".", "--container"]]
    assert "warning:" not in text
    assert len(text.splitlines()) <= 15


def test_the_sandbox_sums_up_its_differences_by_file():
    text = report(LONG_BUILD, "--no-container")
    assert text.count("warning: Dockerfile") <= 2  # the client may have another Python
    assert not printed("deploy", text)


def test_verbose_json_and_python_keep_all_differences():
    verbose = report(LONG_BUILD, "--verbose")
    warnings = json.loads(report({}, "--json"))["warnings"]
    assert all(step in verbose and step in str(warnings) for step in STEPS)
    assert idunno.plan_deploy("demo", ".").warnings == warnings


def test_only_verbose_lists_many_files_and_the_own_dockerfile():
    files = SERVER | {f"page{number}.html": "" for number in range(FILES_SHOWN)}
    brief, verbose = report(files, "--container"), report({}, "--container", "--verbose")
    for part in ("page3.html", "WORKDIR /app"):
        assert part in verbose
        assert part not in brief


def test_a_written_dockerfile_is_shown():
    assert "FROM " in report(APP, "--container")


@pytest.mark.parametrize("example", [".env.example", ".env.sample", ".env.template", "example.env"])
def test_a_guess_adds_no_secret_and_no_example_env_file(example):
    code = "from dotenv import load_dotenv\nload_dotenv()\n" + CHAT
    text = report(SERVER | {"app.py": code, example: "OPENAI_API_KEY=changeme\n"})
    [words] = printed("deploy", text)
    assert values("--network", words) == ["443"]
    assert not {"--secret", "--env-file"} & set(words)
    assert "OPENAI_API_KEY" in text


@pytest.mark.parametrize("flag", ["--container", "--no-container"])
def test_a_large_app_gets_no_guesses(flag):
    assert "--fetch" in first_deploy(SERVER | {"app.py": ENCODER}, flag)
    names = [f"part{number}" for number in range(guesses.MODULES_MAX)]
    files = {f"{name}.py": "" for name in names} | {"app.py": f"import {', '.join(names)}\n{ENCODER}"}
    assert not printed("deploy", report(files, flag))


def test_a_large_app_keeps_what_it_declares(monkeypatch):
    monkeypatch.setattr(guesses, "MODULES_MAX", 0)
    assert volumes(report(SERVER | readme("docker run -p 80:8000 -v notes:/data acme/polyglot"))) == ["/data"]
