"""What a build gets of its project."""

from __future__ import annotations

import os

import pytest

import idunno
from idunno.client.deploy.containers import container_plan
from idunno.client.deploy.dry_run import dry_run
from idunno.client.deploy.request import DeployRequest
from idunno.models.hosted.config import ModelConfig
from idunno.planner.builds.dockerignore import DockerIgnore
from idunno.planner.runs.options import ProjectOptions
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
        ("data**/*.csv", "data2/a/b.csv", "a/b.csv"),
        ("[!a]", "a", "b"),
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
    with pytest.raises(idunno.InvalidArgument, match="--expect"):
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


def test_copies_of_credentials_and_the_targets_of_their_links_stay_behind(tmp_path):
    (tmp_path / ".env").symlink_to("config/live")
    names = ["config/live", ".env~", ".env copy", ".env2", "prod.env.bak", "_netrc", ".mcp.json", ".cursor/mcp.json"]
    assert planned(tmp_path, dict.fromkeys(names, "A=1")).files.keys() == {"Dockerfile"}
    assert planned(tmp_path, {".dockerignore": ".env"}).files.keys() == {"Dockerfile"}


@pytest.mark.parametrize("wish", [{"Dockerfile": f"{DOCKERFILE}COPY .git .git"}, {".idunnoignore": "!.git/"}])
def test_a_repository_comes_without_its_token(tmp_path, wish):
    for login in ("\textraheader = AUTHORIZATION: basic eA==", "url = https://token@host/a"):
        plan = planned(tmp_path, {".git/HEAD": "", ".git/config": login, **wish})
        assert plan.files.keys() == {"Dockerfile", ".git/HEAD"}
    assert ".git/config" in planned(tmp_path, {".git/config": "url = git@host:a", **wish}).files


def test_a_build_that_misses_its_repository_is_told_how_to_get_it(tmp_path):
    write_files(tmp_path, {"Dockerfile": DOCKERFILE, ".git/HEAD": ""})
    build = container_plan(tmp_path, DeployRequest("app", tmp_path)).build
    assert "`!.git/`" in next(build.missed_in("fatal: not a git repository"))
    assert not list(build.missed_in("cannot clone https://host/a.git"))


def test_files_that_tools_open_by_themselves_are_not_silently_left_out(tmp_path):
    needed = {
        "alembic.ini": "sqlalchemy.url = driver://user:pass@localhost/dbname",
        ".npmrc": "always-auth=true\n//r/:_authToken=${NPM_TOKEN}",
        ".yarnrc.yml": "plugins:\n  - path: .yarn/plugins/@yarnpkg/tools.cjs",
        "pip.conf": "[global]\nindex-url = https://mirror/simple",
    }
    plan = planned(tmp_path, needed | {"a/pip.conf": "index-url = https://me:x@mirror/simple"})
    assert plan.files.keys() == {"Dockerfile", *needed}
    assert "`!a/pip.conf`" in plan.warnings[0]


@pytest.mark.parametrize("line", ["COPY .env* ./", "CMD uvicorn a:app --env-file .env", "RUN . ./.env"])
def test_an_env_file_that_the_dockerfile_needs_is_empty(tmp_path, line):
    plan = planned(tmp_path, {"Dockerfile": DOCKERFILE + line, ".env": "A=1"})
    assert "names .env, and gets an empty file" in " ".join(plan.notes)


def test_an_env_file_that_docker_ignores_is_still_suggested(tmp_path):
    assert not planned(tmp_path, {".dockerignore": ".env*", ".env.example": "A="}).warnings
    assert "--env-file" in planned(tmp_path, {".env": "A=1"}).warnings[0]


def test_a_token_among_the_build_arguments_is_a_warning(tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP_TOKEN", "hunter2")
    plan = planned(tmp_path, {"compose.yaml": "services: {a: {build: {context: ., args: [SHOP_TOKEN]}}}"})
    assert "--build-arg SHOP_TOKEN" in plan.warnings[0]
    assert "hunter2" not in str(plan)


def test_a_refusal_says_that_the_container_is_remembered(tmp_path):
    write_files(tmp_path, {"model.py": "def predict(x): return x"})
    for path in (tmp_path, tmp_path / "model.py"):
        with pytest.raises(idunno.InvalidArgument, match="`--no-container` ends that"):
            dry_run(DeployRequest("app", path), path, remembers_container=True)
