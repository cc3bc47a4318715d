"""Plans of Compose projects. tests/containers compares the reader with `docker compose config`."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

import idunno
from idunno.base.errors import InvalidArgument
from idunno.models.findings import Kind
from idunno.models.hosted.access import Access
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.variables import expanded
from idunno.models.images.config import RunConfig
from idunno.models.kinds.repositories import Choices
from idunno.planner.builds.launches import ContainerStart
from idunno.planner.builds.plans import plan_container
from idunno.planner.builds.versions import container_version
from idunno.planner.compose.loading import Loader
from idunno.planner.compose.values import Unreadable
from idunno.planner.projects.find import find_project
from idunno.planner.runs.options import ProjectOptions

APP = "from flask import Flask\napp = Flask(__name__)\nif __name__ == '__main__':\n    app.run()\n"
DOCKERFILE = 'FROM python:3.11-slim AS cpu\nARG SIZE\nCOPY . .\nCMD ["python", "app.py"]\nFROM cpu AS gpu\n'
PRIVATE = "enormous"


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    write({"app.py": APP, "Dockerfile": DOCKERFILE, "requirements.txt": "flask\n"})


def write(files: dict[str, str]) -> None:
    for name, text in files.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)


def service(*lines: str, build: str = ".", env: str = "") -> None:
    write({"compose.yaml": "\n    ".join(["services:\n  api:", f"build: {build}", *lines]), ".env": env})


def plan(path: str = ".", **options):
    return plan_container(path, ProjectOptions(path=path, container=True, **options), lambda name, path: "")


def container(**options):
    return container_version(plan(**options), None)


def sandbox(**options):
    return find_project(Path(), "", Choices(), ProjectOptions(path=".", **options))


def output_of(found, **variables: str) -> str:
    command = found.run_files.launch.container.command
    return subprocess.check_output(command, env={"PATH": "/usr/bin:/bin", **found.secrets, **variables}, text=True)


@pytest.fixture(params=[".env", "--env-file", "shell"])
def options(request, project, monkeypatch: pytest.MonkeyPatch) -> dict:
    """Gives SIZE a private value."""
    service(
        "command: python app.py --model ${SIZE:-tiny}",
        "environment: {MODEL: 'whisper-${SIZE}'}",
        "volumes: ['./$SIZE:/data/$SIZE']",
        "working_dir: /$SIZE",
        "profiles: [$SIZE]",
        "env_file: $SIZE.env",
        build="{args: [SIZE]}",
        env=f"SIZE={PRIVATE}" if request.param == ".env" else "SIZE=small",
    )
    if request.param == "shell":
        monkeypatch.setenv("SIZE", PRIVATE)
    write({"../given.env": f"SIZE={PRIVATE}"})
    return {"env_file": Path("../given.env")} if request.param == "--env-file" else {}


@pytest.mark.parametrize("version", [container, sandbox])
def test_a_private_value_is_only_in_secrets(options, version):
    found = version(**options)
    report = idunno.plan_deploy("app", ".", container=version is container or None, **options)

    assert found.secrets["MODEL"] == f"whisper-{PRIVATE}"
    assert PRIVATE not in repr([found, [file.content for file in found.files], report])


def test_a_script_in_the_sandbox_gets_its_private_argument(options):
    found = sandbox(**options)
    assert [expanded(one, found.secrets) for one in found.run_files.launch.start.arguments] == ["--model", PRIVATE]


def test_a_build_gets_its_private_argument_and_its_output_hides_it(options, tmp_path):
    build = plan(**options).build
    assert f"--build-arg=SIZE={PRIVATE}" in build.prepare(tmp_path)
    assert PRIVATE not in build.masked(f"RUN download {PRIVATE}")


@pytest.mark.parametrize(
    ("command", "env", "given", "expected"),
    [
        ("printf %s, ${SIZE:-tiny}", "", {}, "tiny,"),
        ("printf %s, ${SIZE:-tiny}", "SIZE=large", {}, "large,"),
        ("printf %s, ${SIZE:-tiny}", "SIZE=large", {"env": {"SIZE": "base"}}, "base,"),
        ("printf %s, $SIZE", "SIZE=-a 'b c'", {}, "-a,b c,"),
        ("[printf, '%s,', $SIZE, $$SIZE]", "SIZE='$(id); \"*'", {}, '$(id); "*,$SIZE,'),
        ("printf %s, ${LATER:-tiny} $SIZE", "SIZE=large", {"access": Access(("LATER",))}, "at run,large,"),
        ("printf %s, x${LATER:-tiny}", "LATER=no", {"config": ModelConfig(secrets=("LATER",))}, "xat run,"),
        ("printf %s, $PORT", "", {}, "8000,"),
    ],
)
def test_a_container_runs_the_interpolated_command(command, env, given, expected, monkeypatch):
    monkeypatch.delenv("PORT", raising=False)
    service(f"command: {command}", env=env)
    assert output_of(container(**given), LATER="at run", PORT="8000") == expected


def test_a_written_dockerfile_runs_the_interpolated_command():
    Path("Dockerfile").unlink()
    write({"compose.yaml": "services: {api: {image: python, command: python app.py $SIZE}}", ".env": "SIZE=large"})
    Path("../python").symlink_to("/bin/echo")
    assert output_of(container(), PATH="..") == "app.py large\n"


def test_a_changed_private_argument_shows_in_the_secrets_and_not_in_the_digest():
    service(build="{args: [SIZE]}", env="SIZE=large")
    digest, secrets = plan().build.digest(), container().secrets
    write({".env": "SIZE=small"})
    assert plan().build.digest() == digest
    assert container().secrets != secrets


def test_the_digest_is_that_of_release_0_6(monkeypatch):
    monkeypatch.setenv("OWN", "mine")
    lines = "command: sh -c 'serve ${SIZE:-tiny} $$HOME'", "restart: always"
    service(*lines, build="{context: ., target: cpu, args: {SIZE: '${SIZE:-3}', B: 1.0.2, UNSET: null}}")
    assert plan().build.digest() == "571f03e5eb56785958d9b4963e1be067"
    service(build="{context: ., args: [OWN]}")
    assert plan().build.digest(as_released=True) == "4243a28cfcd291a3a72ba0cd1ea316c3"


def test_a_credential_needs_a_flag():
    service("environment: {HUB: $HF_TOKEN}", build="{args: {SIZE: $HF_TOKEN}}", env="HF_TOKEN=hunter2")
    assert not container().secrets
    assert container(env_file=Path(".env")).secrets == {"HUB": "hunter2"}
    assert not plan(env_file=Path(".env")).build.inputs.arguments
    assert plan(build_args={"SIZE": "given"}).build.inputs.arguments == {"SIZE": "given"}


def test_an_env_file_cannot_rename_a_credential_of_the_shell(monkeypatch):
    monkeypatch.setenv("CLOUD_SECRET", "hunter2")
    service("environment: [SIZE]", build="{args: [SIZE]}", env="SIZE=${CLOUD_SECRET}")
    assert not container().secrets
    assert not plan().build.inputs.arguments


@pytest.mark.parametrize("version", [container, sandbox])
def test_a_command_without_its_credential_is_refused_with_the_flag_that_helps(version):
    service("command: python app.py --key $API_KEY", env="API_KEY=hunter2")
    with pytest.raises(InvalidArgument, match=r"idunno deploy .*--env-file \.env"):
        version()
    assert "hunter2" in str(version(env_file=Path(".env")).secrets)


@pytest.mark.parametrize("version", [container, sandbox])
def test_a_required_variable_is_demanded(version):
    service("command: python app.py ${SIZE:?}")
    with pytest.raises(InvalidArgument, match="SIZE"):
        version()


def test_an_upload_does_not_see_the_variables_of_the_node(monkeypatch):
    monkeypatch.setenv("SIZE", PRIVATE)
    service("command: python app.py ${SIZE:-tiny}", "environment: [SIZE]")
    write({"Dockerfile": "FROM python"})
    found = sandbox(is_local=False)
    assert (found.run_files.launch.start.arguments, found.secrets) == (("tiny",), {})


def test_one_given_env_file_of_a_service_brings_the_others():
    service("env_file: [a.env, b.env]")
    write({"a.env": "A=1\nB=1", "b.env": "B=2"})
    assert container(env_file=Path("a.env")).secrets == {"A": "1", "B": "2"}


@pytest.mark.parametrize(
    ("profiles", "env", "target"), [("[]", "", "cpu"), ("[b]", "", "cpu"), ("[b]", "COMPOSE_PROFILES=a", "gpu")]
)
def test_profiles_choose_the_service(profiles, env, target):
    other = f"\n  other: {{profiles: {profiles}, build: {{target: cpu}}}}"
    service("profiles: [a]", other, build="{target: gpu}", env=env)
    assert plan().build.inputs.target == target


def test_a_variant_applies_to_its_own_dockerfile():
    service("command: serve")
    variant = "services: {api: {build: {dockerfile: Dockerfile.cpu}, command: slow}}"
    write({"Dockerfile.cpu": DOCKERFILE, "compose.cpu.yaml": variant})
    assert plan("Dockerfile").build.service.command == ("serve",)
    assert plan("Dockerfile.cpu").build.service.command == ("slow",)


def test_an_override_and_a_base_are_merged():
    service("extends: {file: lib/base.yml, service: base}", "ports: ['22:22']")
    base = "services: {base: {command: old, environment: {A: no, B: 1}, volumes: ['./data:/data:ro']}}"
    write({"lib/base.yml": base, "compose.override.yml": "services: {api: {command: new, environment: {B: !reset x}}}"})
    found = plan().build.service
    assert (found.command, found.env, found.ports) == (("new",), {"A": "no"}, (22,))
    assert found.volumes == ["./lib/data:/data:ro"]


def test_keys_services_and_unset_variables_have_one_finding_each():
    lines = "ipc: host", "user: me", "restart: always", "gpus: all", "environment: [ONE, B=$TWO]"
    service(*lines, "\n  db: {image: postgres}\n  cache: {image: redis}")
    keys, services, variables = (one for one in container().findings if one.file == "compose.yaml")
    assert all(word in keys.text for word in ("ipc", "user", "GPU"))
    assert "restart" not in keys.text
    assert (services.kind, "db, cache" in services.text, "ONE, TWO" in variables.text) == (Kind.SERVICE, True, True)


def test_what_the_image_sets_itself_is_no_difference():
    service("environment: {MODE: fast}")
    write({"Dockerfile": DOCKERFILE + "ENV PATH=/x:${PATH}\nWORKDIR $HOME/app"})
    built = RunConfig(env=["PATH=/x:/usr/bin"], working_dir="/home/me/app")
    start = ContainerStart(built, plan().build, ProjectOptions())
    assert [one.subject for one in start.differences(())] == []
    assert start.defaults == {"MODE": "fast"}


@pytest.mark.parametrize(
    ("version", "line", "env", "is_offered"),
    [
        (sandbox, "environment: [SIZE]", "SIZE=large", False),
        (sandbox, "environment: [SIZE]", "SIZE=large\nOTHER=1", True),
        (container, "environment: [SIZE]", "SIZE=large", False),
        (container, "environment: [SIZE]", "SIZE=large\nOTHER=1", True),
        (container, "environment: [MODEL=$SIZE]", "SIZE=large", False),
        (container, "environment: [MODEL]", "SIZE=large\nMODEL=w-$SIZE", False),
        (container, "environment: [HUB=$HF_TOKEN]", "HF_TOKEN=hunter2", True),
        (container, "command: python app.py ${SIZE:-tiny}", "SIZE=tiny", False),
        (container, "command: python loads.py $SIZE", "SIZE=large", True),
        (container, "command: python app.py $SIZE\n    env_file: .env", "SIZE=large", True),
    ],
)
def test_an_env_file_is_offered_unless_compose_passes_all_of_it(version, line, env, is_offered):
    service(line, env=env)
    write({"loads.py": "import dotenv", ".env.prod": "SIZE=huge\nMORE=1"})
    assert version().unused_env_file == (Path(".env") if is_offered else None)


def test_the_sandbox_keeps_its_own_search_paths():
    service("environment: ['PATH=/x:$PATH', PYTHONPATH, SIZE]", env="PYTHONPATH=/app\nSIZE=large")
    assert sandbox().secrets == {"SIZE": "large"}


def test_a_bad_env_file_is_refused_and_not_quoted():
    service("command: serve ${SIZE:-tiny}", env=f'A=1\nSIZE="{PRIVATE}')
    with pytest.raises(InvalidArgument, match="line 2") as error:
        container()
    assert PRIVATE not in str(error.value)


def printed_commands(path: str, **options) -> list[str]:
    try:
        text = idunno.plan_deploy("shop", path, **options).hint
    except InvalidArgument as error:
        text = str(error)
    return [line.removeprefix("  idunno ") for line in text.splitlines() if line.startswith("  idunno ")]


@pytest.fixture
def two_services(monkeypatch: pytest.MonkeyPatch):
    Path("../shop").mkdir()
    monkeypatch.chdir("../shop")
    service("ports: ['80:8000']", "\n  page: {build: page, ports: [8501]}\n  db: {image: postgres}", build="api")
    write({"api/app.py": APP, "api/Dockerfile": DOCKERFILE, "api/requirements.txt": "flask"})
    write({"page/ui.py": "import requests, streamlit\nrequests.get('http://api:8000/')"})
    write({"page/Dockerfile": "FROM python\nCOPY . .\nCMD streamlit run ui.py"})


@pytest.mark.parametrize(("path", "in_container"), [(".", None), (".", True), ("api/Dockerfile", True)])
def test_a_page_is_deployed_after_its_api_with_a_link(two_services, path, in_container):
    own, *others = printed_commands(path, container=in_container)
    assert own.startswith("deploy shop ")
    assert others == ["config shop-page --link api=shop:8000", "deploy shop-page page/Dockerfile --container"]


def test_an_api_is_deployed_after_the_page_that_calls_it(two_services):
    assert printed_commands("page/Dockerfile") == [
        "deploy shop page/Dockerfile --container",
        "deploy shop-api api/Dockerfile --container",
        "config shop --link api=shop-api:8000",
    ]


ALIASES = "".join(f"x-{n + 1}: &a{n + 1} [*a{n}, *a{n}, *a{n}]\n" for n in range(30))


@pytest.mark.parametrize(
    ("text", "env"),
    [
        pytest.param(f"x-0: &a0 []\n{ALIASES}services: {{a: {{labels: *a30}}}}", "", marks=pytest.mark.slow, id="bomb"),
        pytest.param("services: " + "[" * 1000, "", id="deep"),
        pytest.param("services: {}", "A=x\n" + "A=$A$A\n" * 40, id="doubling"),
        ("services: &a {a: *a}", ""),
        ("services: {a: {extends: b}, b: {extends: a}}", ""),
        ("include: [compose.yaml]", ""),
        ("include: [../outside.yml]", ""),
        ("include: [link.yml]", ""),
        ("services: {a: {extends: {file: ../outside.yml, service: a}}}", ""),
        ("services: {}", "COMPOSE_FILE=../outside.yml"),
        ("services: {a: {command: '${A'}}", ""),
        ("services: {a: {command: {a: b}}}", ""),
        ("services: [a]", ""),
        ("services: {a: {env_file: $A}}", "A=\0"),
    ],
)
def test_an_unbounded_or_invalid_project_is_unreadable(text, env):
    write({"compose.yaml": text, ".env": env, "../outside.yml": "services: {a: {image: a}}"})
    Path("link.yml").symlink_to("../outside.yml")
    with pytest.raises(Unreadable):
        Loader(Path(), {}).default_project("", ["compose.yaml"])


@pytest.mark.parametrize("version", [container, sandbox])
@pytest.mark.parametrize(
    ("line", "env", "given", "warns"),
    [
        ("environment: [SIZE]", "S=enormous\nSIZE=w-$S", {"env_file": Path(".env")}, True),
        ("environment: [SIZE]", "S=enormous\nSIZE=w-${S}", {"env_file": Path(".env")}, False),
        ("environment: {SIZE: a}", "SIZE=enormous", {"env_file": Path(".env")}, True),
        ("environment: {SIZE: a}", "SIZE=enormous", {"env_file": Path(".env"), "env": {"SIZE": "a"}}, False),
        ("environment: [M=$SIZE]\n    env_file: a.env", "SIZE=small", {"env_file": Path("a.env")}, True),
        ("environment: [M=$SIZE]\n    env_file: a.env", "SIZE=enormous", {"env_file": Path("a.env")}, False),
        ("environment: [M=$SIZE]", "SIZE=small", {"env_file": Path("a.env")}, False),
        ("environment: [SIZE=w-$SIZE]", "", {"access": Access(("SIZE",))}, True),
        ("environment: [SIZE=$SIZE]", "", {"access": Access(("SIZE",))}, False),
    ],
)
def test_a_value_that_differs_from_that_of_compose_is_named(version, line, env, given, warns):
    service(line, env=env)
    write({"a.env": f"SIZE={PRIVATE}"})
    text = " ".join(one.text for one in version(**given).findings if one.kind == Kind.OTHER)
    assert ("SIZE" in text) == warns
    assert PRIVATE not in text


@pytest.mark.parametrize("rest", ["\"printf %s '$M'\"", "'printf %s \"$M\"'", "'printf %s \"$$0\"' $M"])
@pytest.mark.parametrize("private", ["", "$SIZE"])
def test_a_setting_reaches_any_place_in_a_shell_command(rest, private):
    service(f"command: sh -c {rest} {private}", env="SIZE=large")
    assert output_of(container(config=ModelConfig(env={"M": "a b"})), M="a b") == "a b"
