"""A printed command has what the warnings ask for, and is not known to fail."""

import re
import shlex
import subprocess
from pathlib import Path

import pytest

from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.planner.advice.attempts import Attempt, plan_attempt
from idunno.planner.advice.whole_command import whole_commands
from idunno.planner.runs.options import ProjectOptions
from tests.containers.engine import write_files
from tests.unit.planner.advice.support import (
    APP,
    FLASK,
    SERVER,
    _without_a_cluster,  # noqa: F401
    first_deploy,
    printed,
    readme,
    report,
    values,
)

pytestmark = pytest.mark.slow

BENTO = {
    "bentofile.yaml": "service: service:Iris\n",
    "requirements.txt": "bentoml\nscikit-learn\n",
    "service.py": "import bentoml\n@bentoml.service\nclass Iris:\n    model = bentoml.models.get('iris')\n",
}
SAVES = "import bentoml\nbentoml.sklearn.save_model('iris', None)\n"
DOWNLOADS = f"{FLASK}\nimport nltk\nnltk.download('punkt')\n"
POSTGRESQL = "{'ENGINE': 'django.db.backends.postgresql', 'HOST': 'db'}"


def django(database, packages="django\n"):
    return {
        "site1/wsgi.py": "import os\nfrom django.core.wsgi import get_wsgi_application\n"
        "os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'site1.settings')\napplication = get_wsgi_application()\n",
        "site1/settings.py": f"import os, dj_database_url\nDATABASES = {{'default': {database}}}\n",
        "requirements.txt": packages,
    }


def compose(*lines):
    return {"compose.yaml": "services:\n  web:\n    build: .\n" + "".join(f"    {line}\n" for line in lines)}


def asked_for(text):
    """The flags that warnings ask for, apart from those with a condition or a placeholder."""
    for warning in re.findall(r"(?m)^warning: (.*)", text):
        for quoted in re.findall(r"`([^`]*)`", re.split(r"(?i)\bif\b", warning)[0]):
            flags = re.findall(r"(--[a-z-]+)(?: ([^-\s]\S*))?", quoted)
            yield from ((flag, value) for flag, value in flags if not value.isupper() and flag != "--verbose")


@pytest.mark.parametrize("words", [[], ["--verbose"], ["--container"], ["--container", "--verbose"]], ids=" ".join)
@pytest.mark.parametrize(
    ("files", "flag"),
    [
        (APP | {"app.py": DOWNLOADS}, "--fetch"),
        (APP | {"app.py": f"{FLASK}\nimport openai\nopenai.OpenAI()\n"}, "--network"),
        (SERVER | {"app.py": DOWNLOADS} | compose("volumes: ['uploads:/app/uploads']"), "--volume"),
        (SERVER | {"app.py": DOWNLOADS, "prod.vars": "A=1\n"} | compose("env_file: prod.vars"), "--env-file"),
        (SERVER | {"app.py": DOWNLOADS} | compose("env_file: absent.env"), "--fetch"),
        (APP | {"Procfile": "release: python app.py\nweb: gunicorn app:app\n"}, "--release"),
        (django(POSTGRESQL), "--network"),
    ],
)
def test_the_command_has_whatever_a_warning_asks_for(files, flag, words):
    text = report(files, *words)
    command = [word for verb in ("config", "deploy") for line in printed(verb, text) for word in line]
    assert flag in command
    for asked, value in asked_for(text):
        assert asked in command, text
        assert not value or value in values(asked, command), text


def test_a_stop_timeout_joins_the_command():
    text = report(SERVER | {"app.py": DOWNLOADS} | compose("stop_grace_period: 2m"), "--no-container")
    assert printed("config", text) == [["--stop-timeout", "120"]]


@pytest.mark.parametrize(("words", "status"), [([], 1), (["--container"], 0)])
def test_the_script_that_fills_the_model_store_runs_first(words, status):
    saver = f"{SAVES}import nltk\nnltk.download('punkt')\n"
    command = first_deploy(BENTO | {"train/save.py": saver}, *words, status=status)
    assert values("--command", command) == ["python train/save.py && bentoml serve service:Iris --port $PORT"]
    assert "--fetch" in command
    assert "model store" not in report({}, *command[1:])


@pytest.mark.parametrize("savers", [[], ["a.py", "b.py"]])
def test_no_build_is_offered_whose_model_store_stays_empty(savers):
    assert not printed("deploy", report(BENTO | dict.fromkeys(savers, SAVES), status=1))


@pytest.mark.parametrize(
    ("module", "others", "is_offered"),
    [
        ("pywt", {}, False),
        ("pywt", {"requirements.txt": "flask\n"}, False),
        ("pywt", {"packages.txt": "ffmpeg\n"}, False),
        ("pywt", readme("pip install flask PyWavelets"), True),
        ("pywt", SERVER, True),
        ("librosa", {}, True),
    ],
)
def test_a_container_is_offered_only_if_it_may_have_the_missing_module(module, others, is_offered):
    write_files(Path(), others | {"app.py": f"import {module}, librosa\n{FLASK}"})
    own = plan_attempt(ProjectOptions(path="."))
    failure = Finding(Kind.FAILED_LOAD, "", "", Remedy(container=Gain.IMPORTED), module)
    findings = [*own.findings, failure, Finding.outside_container(Gain.OWN_IMAGE, "")]
    (command,) = whole_commands(Attempt(own.options, own.found, None, own.guesses, findings))
    assert bool(command.options.container) == is_offered


@pytest.mark.parametrize("words", [["--verbose"], ["--container"], []])
@pytest.mark.parametrize("unknown", ["", ", pywt"])
def test_the_guessed_list_is_saved_by_the_printed_line(words, unknown):
    saving = r"`(printf .*?)`"
    text = report({"app.py": f"import cv2, librosa{unknown}\n{FLASK}"}, *words)
    subprocess.run(["sh", "-c", re.findall(saving, text)[0]], check=True)
    assert {"flask", "librosa", "opencv-python-headless"} <= set(Path("requirements.txt").read_text().split())
    assert not re.search(saving, report({}, *words))


@pytest.mark.parametrize(
    ("database", "packages", "added", "ports"),
    [
        (POSTGRESQL, "django", "psycopg2-binary", ["5432"]),
        (POSTGRESQL, "django\npsycopg[binary]", "", ["5432"]),
        ("{'ENGINE': 'django.db.backends.mysql', 'PORT': os.getenv('P', '3307')}", "django", "mysqlclient", ["3307"]),
        ("{'ENGINE': 'django.db.backends.mysql', 'PORT': ''}", "django\nPyMySQL", "", ["3306"]),
        ("dj_database_url.config(default='postgres://a:b@db:6543/c')", "django", "psycopg2-binary", ["6543"]),
        ("{'ENGINE': 'django.db.backends.sqlite3'}", "django", "", []),
        (f"{POSTGRESQL} if unknown() else {{'ENGINE': 'django.db.backends.sqlite3'}}", "django", "", []),
    ],
)
def test_django_gets_the_driver_and_the_port_of_its_database(database, packages, added, ports):
    text = report(django(database, packages), "--container")
    assert [port for words in printed("deploy", text) for port in values("--network", words)] == ports
    dockerfile = plan_attempt(ProjectOptions(path=".", container=True)).build.text
    assert set(re.findall("psycopg2-binary|mysqlclient", dockerfile)) == {added} - {""}
    assert not added or "--container" in shlex.join(first_deploy({}))
