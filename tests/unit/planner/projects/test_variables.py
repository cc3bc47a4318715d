"""The variables of a project's Dockerfile, Compose file and env files."""

from __future__ import annotations

from pathlib import Path

import pytest

from idunno.models.findings import Kind, Refusal, check_settled
from idunno.models.hosted.config import ModelConfig
from idunno.models.kinds.launch import DEFAULTS_SINCE
from idunno.planner.advice.attempts import plan_attempt
from idunno.planner.runs.options import ProjectOptions
from tests.unit.planner.projects.finding import DJANGO, PREDICT, _in_a_project, contents, find, sent  # noqa: F401

FLASK = "import os\nfrom flask import Flask\napp = Flask(__name__)\n"
LOADS = "from dotenv import load_dotenv\nload_dotenv()\n"
IMAGE = "FROM python\nWORKDIR /app\nCOPY . .\nCMD gunicorn app:app\n"


def compose(keys):
    return {"Dockerfile": IMAGE, "compose.yaml": f"services:\n  web: {{build: ., {keys}}}\n  db: {{image: postgres}}"}


def planned(files, *, container=False, **options):
    found = find({"app.py": FLASK, **files}, **options)
    return plan_attempt(ProjectOptions(path=".", container=True, **options)).found if container else found


def unsettled(found):
    return [one.subject for one in found.findings if one.kind == Kind.UNSETTLED]


@pytest.mark.parametrize(
    ("files", "variables"),
    [
        ({"Dockerfile": f"{IMAGE}ENV MODEL=tuned EMPTY= PREFIX=/v1"}, {"MODEL": "tuned", "EMPTY": "", "PREFIX": "/v1"}),
        ({"Dockerfile": f"FROM python AS build\nENV A=1\n{IMAGE}ARG N=2\nENV B $N"}, {"B": "2"}),
        ({"Dockerfile": f"{IMAGE}ENV A=1", "Dockerfile.gpu": f"{IMAGE}ENV A=2 DEVICE=cuda"}, {"A": "1"}),
        ({"Dockerfile": f"{IMAGE}ENV PATH=/x:$PATH PYTHONUNBUFFERED=1 HF_HOME=/opt/hf TMPDIR=a"}, {}),
        ({"Dockerfile": f"{IMAGE}ENV A=/app/m/a.bin B=sqlite:////app/a.db"}, {"A": "m/a.bin", "B": "sqlite:///a.db"}),
        ({"Dockerfile": f"{IMAGE}COPY m /models\nENV A=/models/a.bin", "m/a.bin": ""}, {"A": "m/a.bin"}),
        (
            {"Dockerfile": f"{IMAGE}ENV FLASK_ENV=production", "app.py": f"{FLASK}os.getenv('FLASK_ENV')"},
            {"FLASK_ENV": "production"},
        ),
        (
            compose("environment: {A: 2, USER: db}") | {"Dockerfile": f"{IMAGE}ENV A=1 B=1"},
            {"A": "2", "B": "1", "USER": "db"},
        ),
        (compose("environment: ['UNIT=US$$', 'PATTERN=^a+$']"), {"UNIT": "US$", "PATTERN": "^a+$"}),
        ({"start.sh": "export A=1\ngunicorn app:app"}, {"A": "1"}),
        ({"app.py": "", "model.py": f"{PREDICT}os.getenv('A')", "Dockerfile": "FROM python\nENV A=1 B=2"}, {"A": "1"}),
    ],
)
def test_literal_values_apply_in_the_sandbox(files, variables):
    assert planned(files).run_files.variables() == variables


def test_only_the_stage_that_the_service_builds_applies():
    files = compose("ports: [80]") | {
        "Dockerfile": f"{IMAGE.replace('python', 'python AS live')}ENV A=1\nFROM live\nENV B=2"
    }
    files["compose.yaml"] = files["compose.yaml"].replace("build: .", "build: {context: ., target: live}")
    assert planned(files).run_files.variables() == {"A": "1"}


def test_every_other_source_overrides_them():
    found = planned({"Dockerfile": f"{IMAGE}ENV A=1 B=1 C=1", "model.toml": "[env]\nA = '2'"})
    assert found.run_files.variables({"B": "3"}) == {"A": "2", "B": "3", "C": "1"}


def test_a_file_that_a_variable_names_is_sent():
    assert "data/a.csv" in sent(planned({"Dockerfile": f"{IMAGE}ENV TABLE=/app/data/a.csv", "data/a.csv": ""}))


@pytest.mark.parametrize("container", [False, True])
def test_a_credential_is_sealed_unless_a_setting_replaces_it(container):
    files = compose("environment: {API_TOKEN: sesame, MODE: fast}")
    found = planned(files, container=container)
    assert (found.secrets, found.run_files.variables()) == ({"API_TOKEN": "sesame"}, {"MODE": "fast"})
    assert b"sesame" not in b"".join(contents(found).values())
    assert not planned(files, container=container, config=ModelConfig(secrets=("API_TOKEN",))).secrets


def test_the_sandbox_does_not_fall_back_from_another_services_address():
    files = compose("environment: {DATABASE_URL: 'postgres://a:b@db/c'}")
    with pytest.raises(Refusal, match="--secret DATABASE_URL"):
        check_settled(planned(files).findings)
    assert not unsettled(planned(files, config=ModelConfig(secrets=("DATABASE_URL",))))


@pytest.mark.parametrize("container", [False, True])
@pytest.mark.parametrize(
    "files",
    [
        {"app.py": LOADS + FLASK, ".gitignore": ".env", ".dockerignore": ".env"},
        {
            "app.py": f"import conf\n{FLASK}",
            "conf.py": "class S(BaseSettings):\n  model_config = dict(env_file='.env')",
        },
        {"app.py": f"{FLASK}environ.Env.read_env()"},
        {"app.py": f"from decouple import config\n{FLASK}"},
        {"Procfile": "web: flask run", "requirements.txt": "flask\npython-dotenv"},
        {"Procfile": "web: uvicorn app:app --env-file .env"},
        compose("env_file: .env"),
    ],
)
def test_an_env_file_that_is_read_must_be_given_or_ignored(files, container):
    files = {**files, ".env": "A=1\nB=2"}
    assert unsettled(planned(files, container=container)) == [".env"]
    assert not unsettled(planned(files, container=container, env_file=Path(".env")))
    assert not unsettled(planned(files, container=container, config=ModelConfig(secrets=("A", "B"))))
    assert not unsettled(planned(files | {".idunnoignore": ".env"}, container=container))


@pytest.mark.parametrize(
    ("code", "name"),
    [("load_dotenv(HERE / 'conf' / '.env')", "conf/.env"), ("S(env_file=f'.env.{stage}')", ".env.dev")],
)
def test_so_must_one_whose_path_the_code_composes(code, name):
    assert unsettled(planned({"app.py": FLASK + code, name: "A=1"})) == [name]


@pytest.mark.parametrize("container", [False, True])
def test_so_must_one_that_djangos_settings_read(container):
    files = DJANGO | {
        "app.py": "",
        "shop/settings.py": "INSTALLED_APPS = []\nenviron.Env.read_env()",
        "shop/.env": "A=1",
    }
    assert unsettled(planned(files, container=container)) == ["shop/.env"]


@pytest.mark.parametrize("path", [".", "model.py"])
def test_so_must_that_of_a_model(path):
    assert unsettled(find({"model.py": LOADS + PREDICT, ".env": "A=1"}, path)) == [".env"]
    assert not unsettled(find({".idunnoignore": ".env"}, path))


def test_so_must_one_above_the_project_in_its_repository():
    assert unsettled(find({"api/app.py": LOADS + FLASK, ".env": "A=1", ".git/HEAD": ""}, "api")) == [".env"]
    assert not unsettled(find({"api/.idunnoignore": ".env"}, "api"))


@pytest.mark.parametrize(
    "files",
    [
        {".env": "A=1"},
        {"app.py": f"{FLASK}# load_dotenv()", ".env": "A=1"},
        {"app.py": LOADS + FLASK, ".env.example": "A=1"},
        {"app.py": LOADS + FLASK, ".env": "# empty"},
        {"app.py": LOADS + FLASK, "ui/.env": "A=1"},
    ],
)
def test_other_env_files_refuse_nothing(files):
    assert not unsettled(planned(files))


@pytest.mark.parametrize("container", [False, True])
def test_a_variable_without_effect_does_not_wait_for_an_upgrade(container):
    files = compose("environment: [PYTHONUNBUFFERED=1]") | {"Dockerfile": f"{IMAGE}ENV PYTHONDONTWRITEBYTECODE=1"}
    assert planned(files, container=container).run_files.launch.machine_version < DEFAULTS_SINCE
    found = planned(compose("environment: [MODE=a]"), container=container)
    assert found.run_files.launch.machine_version == DEFAULTS_SINCE
