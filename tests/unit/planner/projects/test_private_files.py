"""What stays behind when a model or an app is uploaded."""

from __future__ import annotations

import pickle
from pathlib import Path

import pytest

from idunno.features.training.client import _given
from idunno.planner.advice.attempts import plan_attempt
from idunno.planner.runs.options import ProjectOptions
from tests.unit.planner.projects.finding import PREDICT, _in_a_project, find, sent  # noqa: F401

FLASK = "from flask import Flask\napp = Flask(__name__)\n"
PICKLE = pickle.dumps({})
CREDENTIALS = {"credentials.json": "{}", "prod.env": "", "server.key": "", "a.pem": "-----BEGIN PRIVATE KEY"}
TABLES = {"data/customers.csv": "a", "dev.db": "", "dev.db-wal": "", "state": "SQLite format 3".ljust(512, "\0")}
NEEDED = {"weights.pt": "", "data/labels.json": "[]"}
IGNORED = CREDENTIALS | TABLES | NEEDED | {"users.json": "[]"}
PROJECT = IGNORED | {".gitignore": "\n".join(IGNORED), "rates.csv": ""}
OPENS = "".join(f"open({name!r})\n" for name in (*CREDENTIALS, *TABLES, *NEEDED, "rates.csv"))


@pytest.mark.parametrize(
    ("module", "code", "path"), [("app.py", FLASK, "."), ("model.py", PREDICT, "."), ("model.py", PREDICT, "model.py")]
)
def test_credentials_and_ignored_data_stay_unless_they_are_asked_for(module, code, path):
    found = find(PROJECT | {module: code + OPENS}, path)
    assert sent(found) - {"data/.keep"} == {module, *NEEDED, "rates.csv"}
    assert "`!dev.db`" in " ".join(found.warnings)
    assert {"dev.db", "server.key"} <= sent(find({".idunnoignore": "!dev.db\n!server.key"}, path))


def test_they_stay_beside_a_model_file():
    files = {name: text for name, text in PROJECT.items() if name != "weights.pt"}
    assert sent(find(files | {"model.pkl": PICKLE})) == {"model.pkl", "rates.csv"}


def test_they_stay_out_of_an_image_unless_it_copies_them_by_name():
    find(PROJECT | {"app.py": FLASK, "Dockerfile": "FROM python\nCOPY . .\nCOPY dev.db /\nCMD python app.py"})
    files = plan_attempt(ProjectOptions(path=".", container=True)).build.context.files()
    assert {*CREDENTIALS, *TABLES, *NEEDED}.intersection(files) == {"dev.db", *NEEDED}


@pytest.mark.parametrize(("rules", "is_sent"), [("models/", True), ("*.csv", False)])
def test_a_folder_that_git_ignores_as_a_whole_keeps_its_tables(rules, is_sent):
    files = {".git/HEAD": "", ".gitignore": rules, "models/a/model.py": PREDICT, "models/a/rates.csv": ""}
    assert ("rates.csv" in sent(find(files, "models/a"))) == is_sent


def test_the_example_that_model_toml_names_is_sent():
    files = {"model.py": PREDICT, "model.toml": "example = 'rows.csv'", "rows.csv": "a\n1", ".gitignore": "*.csv"}
    assert "rows.csv" in sent(find(files))


def test_a_training_gets_its_data_without_credentials():
    find({"model.py": PREDICT, ".gitignore": "data/", "data/rows.csv": "", "data/kaggle.json": ""})
    assert [file.name for file in _given(Path("model.py"), None, [Path("data")])] == ["model.py", "data/rows.csv"]
