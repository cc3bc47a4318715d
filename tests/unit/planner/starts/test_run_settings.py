"""What a version stores of Compose's keys for running and stopping a container."""

import pytest

from idunno.models.hosted.config import ModelConfig
from idunno.models.kinds.run_files import RunFiles
from idunno.planner.runs.supplied import unsupplied
from tests.unit.planner.builds.support import BASE, FLASK, plan_of, version_of


@pytest.fixture(autouse=True)
def in_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def project(line):
    return {"Dockerfile": BASE, ".dockerignore": "*.yaml", "compose.yaml": f"services:\n web:\n  build: .\n  {line}"}


@pytest.mark.parametrize(
    ("line", "field", "value"),
    [
        ("stop_grace_period: 1m30s", "stop_grace_s", 90),
        ("stop_grace_period: 0.25h200ms", "stop_grace_s", 901),
        ("stop_grace_period: ${NOT_SET:-3m}", "stop_grace_s", 180),
        ("stop_signal: SIGINT", "stop_signal", "SIGINT"),
        ("init: true", "has_init", True),
        ("init: 'false'", "has_init", False),
        ("shm_size: 1.5GB", "shm_bytes", 3 << 29),
        ("shm_size: 1000", "shm_bytes", 1000),
    ],
)
def test_a_value_is_stored(line, field, value):
    version = version_of(project(line))
    assert getattr(RunFiles.among(version.files).launch.container, field) == value
    assert not version.warnings


@pytest.mark.parametrize("key", ["stop_grace_period", "stop_signal", "init", "shm_size"])
@pytest.mark.parametrize("value", ["-5s", "[1]", "$NOT_SET"])
def test_a_bad_value_is_named(key, value):
    (warning,) = version_of(project(f"{key}: {value}")).warnings
    assert warning.startswith(f"compose.yaml: {key} is not applied, because it cannot be read: write ")


def test_a_changed_value_makes_a_new_version():
    assert plan_of(project("init: true")).build.digest() != plan_of(project("init: false")).build.digest()


def test_a_written_dockerfile_has_the_grace_period_or_names_it():
    compose = "services: {web: {image: python, command: 'gunicorn app:app', stop_grace_period: 3m}}"
    files = {"app.py": FLASK, "requirements.txt": "flask\ngunicorn", "compose.yaml": compose}
    assert RunFiles.among(version_of(files).files).launch.container.stop_grace_s == 180
    warnings = version_of(files, command="flask run").findings
    assert "`idunno config shop --stop-timeout 180`" in str(unsupplied(warnings, ModelConfig(), "shop"))
    assert not unsupplied(warnings, ModelConfig(stop_timeout=180))
