"""Which database Django's settings choose, with the deployment's variables."""

from pathlib import Path

import pytest

from idunno.planner.needs.code import BY_FILE, Code
from idunno.planner.needs.django_settings import sqlite_files
from idunno.planner.projects.folder import Folder, joined
from tests.containers.engine import write_files
from tests.unit.planner.advice.support import _without_a_cluster, printed, report  # noqa: F401

HEAD = "import os\nfrom pathlib import Path\nBASE_DIR = Path(__file__).resolve().parent.parent\n"
DJANGO = {
    "requirements.txt": "django\ngunicorn\n",
    "manage.py": "import django",
    "shop/__init__.py": "",
    "shop/wsgi.py": "import os\nfrom django.core.wsgi import get_wsgi_application\n"
    "os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')\napplication = get_wsgi_application()",
    "shop/models.py": "from django.db import models\nclass Order(models.Model): pass",
}


def sqlite(name="BASE_DIR / 'db.sqlite3'"):
    return f"DATABASES = {{'default': {{'ENGINE': 'django.db.backends.sqlite3', 'NAME': {name}}}}}\n"


SQLITE = sqlite()
ENTRY = "{'ENGINE': 'django.db.backends.sqlite3', 'NAME': 'db.sqlite3'}"
SERVER = "DATABASES = {'default': {'ENGINE': 'django.db.backends.postgresql', 'NAME': 'shop'}}\n"
FROM_URL = "DATABASES = {'default': dj_database_url.config(default=f'sqlite:///{BASE_DIR / \"db.sqlite3\"}')}\n"
PROJECT = DJANGO | {"shop/settings.py": f"{HEAD}INSTALLED_APPS = ['shop']\n{FROM_URL}"}
URL = {"DATABASE_URL": "postgres://db/shop"}
DB = ["db.sqlite3"]


def files_of(files, environment=None):
    code = Code.in_folder(Folder(write_files(Path(), files)), (), {})
    paths = (path for _, paths in sqlite_files(code, environment or {}) for path in paths)
    return [joined(f".{path.rpartition(BY_FILE)[2]}") if BY_FILE in path else path for path in paths]


@pytest.mark.parametrize(
    ("settings", "variables", "by_default"),
    [
        (SQLITE, None, DB),
        (sqlite("os.path.join(os.path.dirname(os.path.dirname(__file__)), 'db.sqlite3')"), None, DB),
        (sqlite("str(BASE_DIR / 'data' / 'shop.db')"), None, ["data/shop.db"]),
        (sqlite("BASE_DIR / env('FILE', default='db.sqlite3')"), None, DB),
        (sqlite("os.environ.get('FILE', '/var/shop/db')"), None, ["/var/shop/db"]),
        (sqlite("load().get('FILE', 'db.sqlite3')"), None, DB),
        (SERVER, None, []),
        (SQLITE + SERVER, None, []),
        (f"{SERVER}if 'test' in sys.argv: {SQLITE}", None, []),
        (f"DEBUG = False\nif DEBUG: {SQLITE}else: {SERVER}", None, []),
        (f"if socket.gethostname() == 'a': {SERVER}else: {SQLITE}", None, DB),
        ("DATABASES = {'default': env.db()}", None, []),
        (FROM_URL, URL, DB),
        (FROM_URL, {"DATABASE_URL": "*"}, DB),
        ("DATABASES = {'default': env.db('URL', default='sqlite:///db.sqlite3')}", {"URL": "mysql://db/a"}, DB),
        (
            "DATABASES = {'default': dj_database_url.parse(os.getenv('DATABASE_URL') or 'sqlite:///db.sqlite3')}",
            URL,
            DB,
        ),
        ("DATABASES = {'default': config('DATABASE_URL', default='sqlite:///db.sqlite3', cast=db_url)}", URL, DB),
        (f"{SQLITE}other = dj_database_url.config()\nDATABASES['default'].update(other)", URL, DB),
        (f"{SQLITE}if 'DATABASE_URL' in os.environ: DATABASES['default'] = dj_database_url.config()", URL, DB),
        (f"{SQLITE}django_heroku.settings(locals())", URL, DB),
        (f"URL = os.getenv('DATABASE_URL', '').strip()\nif URL: {SERVER}else: {SQLITE}", URL, DB),
        (f"if os.getenv('MODE', 'dev').lower() != 'prod': {SQLITE}else: {SERVER}", {"MODE": "PROD"}, DB),
        (f"if env.bool('DEBUG', True): {SQLITE}else: {SERVER}", {"DEBUG": "False"}, DB),
        ("DATABASES = dict(default=dict(ENGINE='a.sqlite3', NAME='db.sqlite3'))", None, DB),
        (f"DATABASES = {{}}\nDATABASES.update(default={ENTRY} | {{'TIME_ZONE': None}})", None, DB),
        (f"ALIAS = {SQLITE}", None, DB),
        (f"class Live(Configuration): {SQLITE}", None, DB),
        (f"match MODE:\n case 1: {SQLITE} case _: {SERVER}", None, DB),
        ("ROOT = environ.Path(__file__) - 2\n" + sqlite("ROOT('db.sqlite3')"), None, DB),
        (f"{SERVER}if len(sys.argv) > 1 and sys.argv[1] == 'test': {SQLITE}", None, []),
        (f"try: from .local import *\nexcept ImportError: {SQLITE}", None, DB),
        (f"try: URL = os.environ['DATABASE_URL']; {SERVER}except KeyError: {SQLITE}", URL, DB),
        (f"ALL = dict(a={ENTRY}, b={{}})\nDATABASES = {{'default': ALL[os.getenv('DB', 'a')]}}", {"DB": "b"}, DB),
        (f"def f():\n if os.getenv('DATABASE_URL'): return f()\n return {ENTRY}\nDATABASES = dict(a=f())", URL, DB),
        (f"from dj_database_url import config\n{FROM_URL.replace('dj_database_url.', '')}", URL, DB),
        (f"if os.getenv('DATABASE_URL', '').startswith('postgres'): {SERVER}else: {SQLITE}", URL, DB),
        (f"if 'postgres' in os.getenv('DATABASE_URL', ''): {SERVER}else: {SQLITE}", URL, DB),
        (f"if all([os.getenv('DATABASE_URL')]): {SERVER}else: {SQLITE}", URL, DB),
        (SQLITE.replace("'django.db.backends.sqlite3'", "os.getenv('E', 'a.sqlite3')"), {"E": "a.mysql"}, DB),
    ],
)
def test_djangos_database_is_a_file_unless_variables_replace_it(settings, variables, by_default):
    files = DJANGO | {"shop/settings.py": HEAD + settings}
    assert files_of(files) == by_default
    assert variables is None or files_of(files, variables) == []


@pytest.mark.parametrize(("module", "paths"), [("", DB), (".base", DB), (".live", []), (".demo", ["demo.db"])])
def test_a_package_of_settings_is_read_from_the_chosen_module(module, paths):
    package = {
        "__init__": "from .base import *",
        "base": HEAD.replace(".parent.parent", ".parent.parent.parent") + SQLITE,
        "live": f"from .base import *\n{SERVER}",
        "demo": "from shop.settings.base import *\nDATABASES['default']['NAME'] = BASE_DIR / 'demo.db'",
    }
    files = DJANGO | {f"shop/settings/{name}.py": text for name, text in package.items()}
    assert files_of(files, {"DJANGO_SETTINGS_MODULE": f"shop.settings{module}"}) == paths


@pytest.mark.parametrize(
    ("words", "commands"),
    [
        ([], []),
        (["--container"], []),
        (["--env", "DATABASE_URL=sqlite:////data/shop.db"], ["--container"]),
    ],
)
def test_only_a_database_outside_the_project_changes_the_command(words, commands):
    text = report(PROJECT, *words)
    assert not printed("config", text)
    assert [word for line in printed("deploy", text) for word in line if word == "--container"] == commands
