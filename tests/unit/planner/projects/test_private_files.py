"""What stays behind when a model or an app is uploaded."""

from __future__ import annotations

import pickle
from pathlib import Path

import pytest

from idunno.features.training.client import _given
from idunno.models.findings import Kind
from idunno.models.hosted.config import ModelConfig
from idunno.planner.advice.attempts import plan_attempt
from idunno.planner.runs.options import Previous, ProjectOptions
from tests.unit.planner.projects.finding import DJANGO, PREDICT, _in_a_project, find, sent  # noqa: F401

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


def test_the_template_of_a_mail_about_passwords_is_no_credential():
    files = {"app.py": FLASK, "templates/mail/reset_password.txt": "Dear {{ user }}", "templates/api_key.txt": "x"}
    assert sent(find(files)) == {"app.py", "templates/mail/reset_password.txt"}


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


QUERY = f"{FLASK}sqlite3.connect('dev.db').execute('select * from users')\n"
LOCAL = {".gitignore": "*.db", "dev.db": "rows", "data/.gitignore": "*.csv", "data/labels.csv": "a"}


def refused(files, *, container=False, path=".", **options):
    found = find(LOCAL | files, path, **options)
    found = plan_attempt(ProjectOptions(path=".", container=True, **options)).found if container else found
    return [one.subject for one in found.findings if one.kind == Kind.UNSETTLED]


@pytest.mark.parametrize("container", [False, True])
@pytest.mark.parametrize(
    ("files", "name"),
    [
        ({"app.py": QUERY}, "dev.db"),
        ({"app.py": f"{FLASK}read_csv(HERE / 'data' / 'labels.csv')"}, "data/labels.csv"),
    ],
)
def test_a_file_that_the_code_needs_must_be_sent_or_ignored(files, name, container):
    assert refused(files, container=container) == [name]
    assert not refused({}, container=container, config=ModelConfig(volumes=(name,)))
    assert not refused({".idunnoignore": f"!{name}"}, container=container)
    assert not refused({".idunnoignore": name}, container=container)


@pytest.mark.parametrize("path", [".", "model.py"])
def test_so_must_one_that_a_model_needs(path):
    assert refused({"model.py": f"{PREDICT}open('data/labels.csv')"}, path=path) == ["data/labels.csv"]
    assert not refused({".idunnoignore": "*.csv"}, path=path)


@pytest.mark.parametrize("container", [False, True])
@pytest.mark.parametrize(
    ("files", "env"),
    [
        ({"app.py": FLASK}, {}),
        ({"app.py": f"{QUERY}db.create_all()"}, {}),
        ({"app.py": f"{QUERY}run('CREATE TABLE IF NOT EXISTS users (a)')"}, {}),
        ({"app.py": f"{FLASK}os.path.exists('dev.db')"}, {}),
        ({"app.py": f"{FLASK}open('data/labels.csv', 'a')"}, {}),
        ({"app.py": f"{FLASK}open('labels.csv')", "labels.csv": ""}, {}),
        ({"app.py": QUERY}, {"DATABASE_URL": "postgres://db/a"}),
        (DJANGO, {}),
    ],
)
def test_code_that_does_without_it_is_not_refused(files, env, container):
    assert not refused(files, container=container, env=env)


def test_a_migration_counts_only_where_it_runs():
    files = {"app.py": QUERY, "Procfile": "release: flask db upgrade\nweb: gunicorn app:app"}
    assert refused(files) == refused(files, container=True) == ["dev.db"]
    assert not refused(files, container=True, release=True)
    assert not refused({"Procfile": "web: flask db upgrade && gunicorn app:app"}, container=True)


@pytest.mark.parametrize(
    ("code", "names"),
    [
        ("exists('dev.db')", ["dev.db"]),
        ("glob('data/*.csv')", ["data/labels.csv"]),
        ("open('a.key')", ["a.key"]),
        ("connect('dev.db'); db.create_all()", ["dev.db"]),
        ("", []),
    ],
)
def test_a_redeploy_does_not_lose_a_file_that_it_uses(code, names):
    previous = Previous("python", frozenset([*LOCAL, "a.key"]))
    assert refused({"model.py": PREDICT + code, "a.key": ""}, previous=previous) == names


@pytest.mark.parametrize("folder", ["index", "data/index"])
def test_a_store_is_sent_whole_if_the_app_names_its_folder(folder):
    store = {f"{folder}/chroma.sqlite3": "", f"{folder}/1a11a17e-b304-4dcb-97d2-14cc67d7ac6c/header.bin": ""}
    others = {f"{folder}/users.db": "", f"{folder}/users.db-wal": "", "old/chroma.sqlite3": ""}
    app = f"{FLASK}import chromadb\nchromadb.PersistentClient('./{folder}/')"
    assert sent(find(store | others | {"app.py": app})) == {"app.py", *store}
    assert f"{folder}/chroma.sqlite3" not in sent(find({".gitignore": "*.sqlite3"}))
