"""What a build gets of its project."""

from __future__ import annotations

import os

import pytest

import idunno
from idunno.client.deploy.containers import container_plan
from idunno.client.deploy.dry_run import dry_run
from idunno.client.deploy.request import DeployRequest
from idunno.models.builds.dockerignore import DockerIgnore
from idunno.models.hosted.config import ModelConfig
from idunno.models.runs.options import ProjectOptions
from tests.containers.engine import write_files

DOCKERFILE = "FROM base\nCOPY . .\nCMD serve\n"


def planned(folder, files, **options):
    return idunno.plan_deploy(
        "app", write_files(folder, {"Dockerfile": DOCKERFILE, **files}), container=True, **options
    )


@pytest.mark.parametrize(
    ("rules", "excluded", "kept"),
    [
        ("*.csv", "a.csv", "data/a.csv"),
        ("/data/", "data/a/b", "src/data/a"),
        ("./data", "data", "database"),
        ("**/*.csv", "a.csv", "a.csv2"),
        ("**.log", "a/b/c.log", "log"),
        ("logs/**", "logs/a/b", "logs"),
        ("*\n!src\nsrc/x", "src/x/y", "src/y"),
        ("# a\n  [^a]  ", "b", "a"),
        (r"a\*", "a*", "ab"),
    ],
)
def test_patterns_mean_what_they_mean_to_docker(rules, excluded, kept):
    assert DockerIgnore(rules).excludes(excluded)
    assert not DockerIgnore(rules).excludes(kept)


def test_credentials_stay_behind_and_other_hidden_files_do_not(tmp_path):
    names = ".env api/.env.local .envrc .aws/config .git/config id_rsa .streamlit/secrets.toml .hf_token .secrets/a"
    private = dict.fromkeys(names.split(), "A=1")
    private |= {"a.pem": "-----BEGIN PRIVATE KEY", ".npmrc": "//r/:_authToken=x", "db.yaml": "u: pg://a:b@c"}
    needed = dict.fromkeys([".streamlit/config.toml", ".env.example", "data/a.csv", "run.sh", ".flaskenv"], "A=1")
    plan = planned(tmp_path, private | needed | {".dockerignore": "!.env", "venv/pyvenv.cfg": ""})
    assert plan.files.keys() == {"Dockerfile", *needed}
    assert plan.left_out[".env"] == "credentials"
    assert [text for text in plan.warnings if f"--env-file {tmp_path}/.env`" in text]


def test_both_ignore_files_apply(tmp_path):
    files = dict.fromkeys(["d/a", "d/keep", "notes", "test.key", ".aws/config", ".aws/other", ".mvn/a"], "")
    files |= {".dockerignore": "d\n!d/keep", ".idunnoignore": "notes\n!test.key\n!.aws/config"}
    assert planned(tmp_path, files).files.keys() == {"Dockerfile", "d/keep", "test.key", ".aws/config", ".mvn/a"}


def test_a_dockerfiles_own_ignore_file_wins(tmp_path):
    plan = planned(tmp_path, {"a": "", "b": "", ".dockerignore": "a", "Dockerfile.dockerignore": "b"})
    assert plan.left_out == {"b": "Dockerfile.dockerignore"}


def test_what_the_app_would_lack_or_expose_is_a_warning(tmp_path):
    write_files(tmp_path, {"weights": "", "p/db.yaml": "u: pg://a:b@c"})
    (tmp_path / "p/link").symlink_to("../weights")
    plan = planned(tmp_path / "p", {"app.py": "open('token.json'), open('db.yaml')", "token.json": ""})
    for expected, text in zip(["`!token.json`", "gets db.yaml", "links link"], plan.warnings, strict=True):
        assert expected in text


@pytest.mark.slow
def test_the_files_of_secrets_and_expected_rows_stay_behind(tmp_path):
    files = {"live": "A=1", "vars": "DB=x", "rows.csv": "file,prediction\na.png,1\n", "a.png": ""}
    write_files(tmp_path, {"Dockerfile": DOCKERFILE, **files})
    options = ProjectOptions(container=True, env_file=tmp_path / "live", config=ModelConfig(secrets=("DB",)))
    request = DeployRequest("app", tmp_path, project=options, expect=tmp_path / "rows.csv")
    assert list(dry_run(request, tmp_path).files) == ["Dockerfile"]
    write_files(tmp_path, {"model.toml": 'example = "rows.csv"'})
    with pytest.raises(idunno.InvalidArgument, match="every user could read it"):
        dry_run(request, tmp_path)


def test_only_a_change_of_what_is_built_changes_the_digest(tmp_path):
    def digest():
        return container_plan(tmp_path, DeployRequest("app", tmp_path)).build.digest()

    write_files(tmp_path, {"Dockerfile": DOCKERFILE, "run": "a"})
    first = digest()
    write_files(tmp_path, {".git/index": "", "__pycache__/a.pyc": "", ".env": "A=1"})
    os.utime(tmp_path / "run", (0, 0))
    assert digest() == first
    (tmp_path / "run").chmod(0o644)
    second = digest()
    (tmp_path / "run").write_text("b")
    assert len({first, second, digest()}) == 3
