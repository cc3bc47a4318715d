"""One deploy reads its project once, and the next one reads it again."""

from __future__ import annotations

import ast
from contextvars import copy_context
from pathlib import Path
from unittest.mock import patch

import pytest

from idunno import plan_deploy
from idunno.base.tasks import in_thread
from idunno.models.kinds import module_index
from idunno.planner.projects import apps, compose_files, folder, survey
from idunno.planner.projects.folder import Folder, folder_at
from idunno.planner.projects.services import folder_for
from idunno.planner.projects.survey import surveying
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts import recipes

APP = "from flask import Flask\nimport helper\napp = Flask(__name__)\n"


@pytest.fixture
def project(tmp_path: Path) -> Path:
    files = {
        "app.py": APP,
        "helper.py": "import subprocess\nsubprocess.run(['ffmpeg'])\n",
        "requirements.txt": "flask\ngunicorn\n",
        "Procfile": "web: gunicorn ${MODULE:-app}:app\n",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    return tmp_path


def test_a_dry_run_and_the_plans_of_its_hint_read_once(project: Path) -> None:
    with (
        patch.object(Folder, "__init__", autospec=True, side_effect=Folder.__init__) as scans,
        patch.object(Folder, "_read", autospec=True, side_effect=Folder._read) as reads,
        patch.object(recipes, "of_procfile", wraps=recipes.of_procfile) as procfiles,
        patch.object(ast, "parse", wraps=ast.parse) as parses,
        patch.object(module_index, "ModuleIndex", wraps=module_index.ModuleIndex) as walks,
    ):
        assert "--container" in plan_deploy("x", project).hint
    assert scans.call_count == procfiles.call_count == 1
    assert sum(isinstance(call.args[0], bytes) for call in parses.call_args_list) == 2
    assert walks.call_count == len({call.args for call in walks.call_args_list})
    assert reads.call_count == len({call.args for call in reads.call_args_list})


def test_the_next_deploy_sees_a_change(project: Path) -> None:
    assert plan_deploy("x", project).hint
    (project / "helper.py").write_text("import added\n")
    (project / "added.py").write_text("")
    plan = plan_deploy("x", project)
    assert "added.py" in plan.files
    assert not plan.hint


def test_a_task_that_outlives_its_survey_scans_again(project: Path) -> None:
    with surveying():
        first, inherited = folder_at(project), copy_context()
        assert inherited.run(folder_at, project) is first
    assert inherited.run(folder_at, project) is not first


@pytest.mark.real_time
async def test_a_thread_joins_the_survey(project: Path) -> None:
    with surveying():
        assert await in_thread(survey.in_this_survey(folder_at), project) is folder_at(project)


def test_other_variables_give_other_results(project: Path) -> None:
    (project / "other.py").write_text(APP)
    scanned = Folder(project)
    apps.apps_in(scanned, {}).clear()
    assert apps.apps_in(scanned, {})[0].file == "app.py"
    assert apps.apps_in(scanned, {"MODULE": "other"})[0].file == "other.py"


def test_compose_is_read_once_for_the_same_variables(project: Path) -> None:
    (project / "compose.yaml").write_text("services: {api: {image: 'app:${TAG}'}}")
    with surveying(), patch.object(compose_files, "read_services", wraps=compose_files.read_services) as reads:
        first, other, again = (folder_for(project, ProjectOptions(env={"TAG": tag})) for tag in "aba")
    assert first is again
    assert first.services != other.services
    assert reads.call_count == 2


def test_a_full_survey_gives_the_same_plan(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    expected = plan_deploy("x", project)
    monkeypatch.setattr(survey, "FACTS_MAX", 0)
    monkeypatch.setattr(folder, "KEPT_CHARACTERS_MAX", 0)
    assert plan_deploy("x", project) == expected
