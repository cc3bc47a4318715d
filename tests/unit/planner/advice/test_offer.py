"""A yes to the offer runs the commands that were printed."""

import shlex
from dataclasses import replace
from pathlib import Path

import click
import pytest
from msgspec.structs import fields

from idunno.base.errors import InvalidArgument
from idunno.cli.commands import deploy
from idunno.cli.common import command_offer
from idunno.cli.common.command_offer import offering_command, run_for_trial
from idunno.cli.common.project_options import project_of
from idunno.cli.common.running import note, run
from idunno.cli.root import cli
from idunno.client.deploy.hint import HINTS, Hint
from idunno.client.deploy.request import DeployRequest
from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.planner.advice.attempts import plan_attempt
from idunno.planner.runs.options import ProjectOptions
from tests.containers.engine import write_files
from tests.unit.planner.advice.support import APP, IMAGE, SERVER, _without_a_cluster, readme  # noqa: F401

REMEDIES = {
    "container": Gain.PROGRAMS,
    "fetch": True,
    "relax": True,
    "ports": (5432,),
    "links": ("db:5432",),
    "volumes": ("my data",),
    "env": (("MODE", "a #b"),),
    "health_path": True,
    "stop_timeout_s": 60,
    "release": True,
    "fetch_only": ("org/small",),
    "first_script": "app.py",
    "python": "3.12",
}
REQUEST = ["hello", "--param", "a=1"]


@pytest.fixture
def ran(monkeypatch):
    """Each command's name and arguments. The first lacks `ran.remedy`, and none does any work."""

    class Calls(list):
        remedy = Remedy()

    def recorder(name):
        def record(**arguments):
            calls.append((name, arguments))
            if len(calls) == 1:
                path, project = arguments["path"], project_of(arguments)
                hint = Hint(DeployRequest(arguments.get("name", "trial"), path, project=project))
                hint.observed += [Finding(Kind.REFUSED_CALL, "", "", one) for one in (calls.remedy, Remedy(ports=(1,)))]
                hint.read(plan_attempt(replace(project, path=path)).found)
                HINTS.get().append(hint)
                note(hint.text())

        return record

    calls = Calls()
    monkeypatch.setattr(cli.commands["config"], "callback", recorder("config"))
    for name, run_printed in (("deploy", deploy.run_printed), ("try", run_for_trial)):
        monkeypatch.setattr(cli.commands[name], "callback", offering_command(run_printed)(recorder(name)))
    monkeypatch.setattr(command_offer, "can_ask", lambda: True)
    monkeypatch.setattr(click, "confirm", lambda *_, **__: True)
    return calls


def agreed_and_typed(ran, capsys, *words, retyped=lambda words: words):
    """The calls after a yes, and those of the printed lines."""
    assert run(list(words), cli) == 0
    agreed, lines = ran[1:], capsys.readouterr().err.splitlines()
    del ran[1:]
    for line in lines:
        if line.startswith("  idunno "):
            assert run(retyped(shlex.split(line)[1:]), cli) == 0
    return agreed, ran[1:]


@pytest.mark.parametrize("field", [one.name for one in fields(Remedy)])
@pytest.mark.parametrize("words", [[], ["--container"]])
def test_a_deploy_runs_each_remedy_as_printed(ran, capsys, field, words):
    write_files(Path(), APP)
    ran.remedy = Remedy(**{field: REMEDIES[field]})
    agreed, typed = agreed_and_typed(ran, capsys, "deploy", "demo", ".", *words)
    assert agreed == typed != []


@pytest.mark.parametrize("field", [one.name for one in fields(Remedy)])
def test_a_trial_runs_each_remedy_as_printed_with_its_request(ran, capsys, field):
    write_files(Path(), APP)
    ran.remedy = Remedy(**{field: REMEDIES[field]})
    agreed, typed = agreed_and_typed(
        ran, capsys, "try", ".", *REQUEST, retyped=lambda words: ["try", *words[2:], *REQUEST]
    )
    assert agreed == [(name, arguments | {"arguments": ()}) for name, arguments in typed] != []


def test_the_other_services_of_compose_run_too(ran, capsys):
    compose = "services:\n api: {build: api, ports: ['8000:8000']}\n page: {build: page, ports: ['80:8000'], environment: {API: 'http://api:8000'}}"
    files = {f"{name}/{file}": text for name in ("api", "page") for file, text in (APP | {"Dockerfile": IMAGE}).items()}
    write_files(Path(), files | {"compose.yaml": compose})
    agreed, typed = agreed_and_typed(ran, capsys, "deploy", "demo", "api/Dockerfile", "--container")
    assert agreed == typed
    assert [name for name, _ in agreed] == ["deploy", "config", "deploy"]


def test_a_dry_run_changes_nothing(ran):
    write_files(Path(), APP)
    ran.remedy = Remedy(volumes=("data",))
    assert run(["deploy", "demo", ".", "--dry-run"], cli) == 0
    assert [(name, one["dry_run"], one["network"]) for name, one in ran[1:]] == [("deploy", True, [1])]


def test_a_private_build_argument_is_passed_on_but_not_printed(ran, capsys):
    write_files(Path(), APP | {"Dockerfile": f"{IMAGE}ARG HF_TOKEN\n"})
    assert run(["deploy", "demo", ".", "--container", "--build-arg", "HF_TOKEN=hunter2"], cli) == 0
    assert ran[1][1]["build_args"] == {"HF_TOKEN": "hunter2"}
    assert "hunter2" not in capsys.readouterr().err


def test_the_arguments_of_a_readmes_container_reach_a_deploy_and_a_trial(ran):
    write_files(Path(), SERVER | readme("docker build -t polyglot .\ndocker run -p 8000:8000 polyglot --threads 2"))
    for words in (["deploy", "demo", "."], ["try", ".", "hello"]):
        ran.clear()
        assert run(words, cli) == 0
        assert ran[1][1]["arguments"] == ("--threads", "2")
    assert ran[1][1]["data"] == ("hello",)


def test_the_offer_is_for_the_container_where_commands_for_the_sandbox_follow():
    apps = {f"{name}/app.py": APP["app.py"] for name in ("one", "two")}
    write_files(Path(), apps | {"Dockerfile": "FROM python:3.11\nCOPY . .\nEXPOSE 80\nCMD ./serve\n"})
    with pytest.raises(InvalidArgument) as refused:
        plan_attempt(ProjectOptions(model="demo", path="."))
    hint = Hint(DeployRequest("demo", "."))
    hint.add_to(refused.value)
    first, *others = (line for line in str(refused.value).splitlines() if line.startswith("  idunno "))
    assert (hint.offered_lines, hint.has_alternatives, len(others)) == ([first], True, 2)
