"""Follows the guide "Operate an app", with its own commands and code."""

import os
import re
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from tests.cluster.harness import TOP, until
from tests.cluster.terminal import Terminals
from tests.cluster.volumes.forgetful import serving_cluster
from tests.containers.engine import write_files

SECTIONS = dict(re.findall(r"(?ms)^## (.*?)\n(.*?)(?=^## |\Z)", (TOP / "docs/guides/operate.md").read_text()))
DATABASE, ADMIN, ERROR, TRAINING, STAGING, SLEEP = SECTIONS.values()
SETTINGS = """from pathlib import Path
BASE_DIR = Path(__file__).resolve().parent.parent
SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF = "for tests", ["*"], "shop.urls"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "data" / "db.sqlite3"}}
"""
URLS = """import os, pickle
from django.contrib.auth.models import User
from django.http import HttpResponse
from django.urls import path
model = pickle.load(open("data/model.pkl", "rb")) if os.path.exists("data/model.pkl") else None
urlpatterns = [
    path("", lambda request: HttpResponse(" ".join(user.username for user in User.objects.all()))),
    path("price", lambda request: HttpResponse(str(model["price"]))),
]
"""
TRAIN = """import os, pickle, statistics
ERROR_MAX, prices = 5, [float(line) for line in open("data/sales.txt")]
model = {"price": statistics.mean(prices)}
evaluate = lambda model: statistics.pstdev(prices, model["price"])
"""
SET_UP = 'import os, sys\nos.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")\n'


def block(section, language):
    return re.search(rf"(?s)```{language}\n(.*?)```", section)[1]


PROJECT = {
    "Procfile": "web: gunicorn shop.wsgi",
    "requirements.txt": "django\ngunicorn\n",
    "manage.py": f"{SET_UP}from django.core.management import execute_from_command_line\nexecute_from_command_line()\n",
    "train.py": TRAIN + block(TRAINING, "python"),
    "shop/__init__.py": "",
    "shop/settings.py": SETTINGS,
    "shop/urls.py": URLS,
    "shop/wsgi.py": f"{SET_UP}from django.core.wsgi import get_wsgi_application\napplication = get_wsgi_application()\n",
}


def test_each_task_but_staging_takes_two_commands_at_most():
    for section in (DATABASE, ADMIN, ERROR, TRAINING, SLEEP):
        assert 1 <= block(section, "sh").count("idunno ") <= 2


@pytest.mark.timeout(600)
def test_the_guide(python314, tmp_path):
    def shell(script, *, fails=False, **variables):
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        variables = cluster.environment() | {"PATH": path} | variables
        done = subprocess.run(
            ["sh", "-ec", script], cwd=project, env=variables, input="", capture_output=True, text=True
        )
        assert bool(done.returncode) == fails, done.stderr
        return done.stdout + done.stderr

    def get(name, path=""):
        with urllib.request.urlopen(f"http://{cluster.members()[0]['http']}/web/{name}/{path}", timeout=60) as response:
            return response.read().decode()

    def cause_of_a_500():
        with pytest.raises(urllib.error.HTTPError, match="500") as refusal:
            get("api", "price")
        refusal.value.close()
        return lambda: shell(block(ERROR, "sh"))

    def train(sales, **options):
        shell(f"printf '{sales}' | idunno exec api -- sh -c 'cat > data/sales.txt'")
        shell(block(TRAINING, "text").removeprefix("0 3 * * *"), HOME=str(home), IDUNNO_CLUSTER="", **options)
        return get("api", "price")

    project = write_files(tmp_path / "shop", PROJECT)
    with serving_cluster(1) as cluster:
        shell(block(DATABASE, "sh"))
        assert get("api") == ""

        answers = {"Username": "ada", "Email": "", "Password:": "correct horse", r"\(again\):": "correct horse"}
        words = block(ADMIN, "sh").split()[1:]
        with Terminals(project, cluster.environment()) as terminals, terminals.start(words, 80) as command:
            for prompt, answer in answers.items():
                command.expect(prompt)
                command.type(f"{answer}\r")
            assert command.wait() == 0
        assert ("horse" in command.screen, get("api")) == (False, "ada")

        errors = cause_of_a_500()
        until(lambda: "LOGGING" in errors(), "the advice")
        write_files(project, {"shop/settings.py": SETTINGS + block(ERROR, "python")})
        shell("idunno deploy api .")
        errors = cause_of_a_500()
        until(lambda: re.search(r"(?s)shop/urls\.py.*TypeError", errors()), "the traceback")

        shell(re.search(r"`(idunno config .*?)`", TRAINING)[1])
        login = cluster.command(*re.search(r"`idunno (token .*?)`", TRAINING)[1].split()).strip()
        home = write_files(tmp_path / "home", {".idunno-ci": f"export IDUNNO_LOGIN={login}\n"})
        assert block(TRAINING, "sh") in block(TRAINING, "text")
        assert train(r"9\n11\n") == "10.0"
        assert train(r"0\n500\n", fails=True) == "10.0"

        shell(block(STAGING, "sh"))
        assert (get("staging"), get("staging", "price")) == ("ada", "10.0")

        shell(block(SLEEP, "sh").replace("15m", "1s"))
        until(lambda: cluster.json("models", "staging")["asleep"], "its sleep")
        assert get("staging") == "ada"
