"""Which of an app's files get a volume: Django's database, and what requests write."""

from pathlib import Path

import pytest

from idunno.planner.needs.code import Code
from idunno.planner.needs.kept_files import kept_paths
from idunno.planner.projects.folder import Folder
from tests.containers.engine import write_files
from tests.unit.planner.advice.support import APP, _without_a_cluster, printed, report  # noqa: F401
from tests.unit.planner.builds.support import FLASK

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


def kept(files, environment=None):
    code = Code.in_folder(Folder(write_files(Path(), files)), (), {})
    return [one.path for one in kept_paths(code, "", environment)]


@pytest.mark.parametrize(
    ("settings", "variables", "by_default"),
    [
        (SQLITE, None, DB),
        (sqlite("os.path.join(os.path.dirname(os.path.dirname(__file__)), 'db.sqlite3')"), None, DB),
        (sqlite("str(BASE_DIR / 'data' / 'shop.db')"), None, ["data/"]),
        (sqlite("BASE_DIR / env('FILE', default='db.sqlite3')"), None, DB),
        (sqlite("os.environ.get('FILE', '/var/shop/db')"), None, ["/var/shop/db"]),
        (sqlite("load().get('FILE', 'db.sqlite3')"), None, DB),
        (sqlite("':memory:'"), None, []),
        (sqlite("'file:shop?mode=memory'"), None, []),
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
def test_djangos_database_needs_a_volume_unless_variables_replace_it(settings, variables, by_default):
    files = DJANGO | {"shop/settings.py": HEAD + settings}
    assert kept(files) == by_default
    assert variables is None or kept(files, variables) == []


@pytest.mark.parametrize(("module", "paths"), [("", DB), (".base", DB), (".live", []), (".demo", ["demo.db"])])
def test_a_package_of_settings_is_read_from_the_chosen_module(module, paths):
    package = {
        "__init__": "from .base import *",
        "base": HEAD.replace(".parent.parent", ".parent.parent.parent") + SQLITE,
        "live": f"from .base import *\n{SERVER}",
        "demo": "from shop.settings.base import *\nDATABASES['default']['NAME'] = BASE_DIR / 'demo.db'",
    }
    files = DJANGO | {f"shop/settings/{name}.py": text for name, text in package.items()}
    assert kept(files, {"DJANGO_SETTINGS_MODULE": f"shop.settings{module}"}) == paths


def test_a_django_app_that_stores_nothing_keeps_its_replicas():
    assert kept(PROJECT | {"shop/models.py": "from django.db import models"}) == []


def test_the_models_of_geodjango_count():
    assert kept(PROJECT | {"shop/models.py": DJANGO["shop/models.py"].replace(".db", ".contrib.gis.db")}) == DB


def volumes_in(text):
    return [word for words in printed("config", text) for word in words[1::2]]


@pytest.mark.parametrize(
    ("files", "words", "volumes"),
    [
        ({}, [], DB),
        ({}, ["--container"], DB),
        ({}, ["--secret", "DATABASE_URL"], []),
        ({".env": "DATABASE_URL=sqlite:///live.db"}, ["--container", "--env-file", ".env"], ["live.db"]),
        ({"Dockerfile": "FROM python\nENV DATABASE_URL=mysql://db/a\nCOPY . .\nCMD gunicorn shop.wsgi"}, [], []),
    ],
)
def test_the_printed_command_has_the_volume_of_the_deployments_database(files, words, volumes):
    assert volumes_in(report(PROJECT | files, *words)) == volumes


IMPORTS = "import os, gzip, joblib, torch, numpy as np, pandas as pd\nfrom pathlib import Path\n"
ROUTE = "@app.post('/')\ndef add(x):\n"


@pytest.mark.parametrize(
    ("path", "read", "write"),
    [
        ("index.pkl", "open(P, 'rb')", "open(P, 'wb')"),
        ("notes", "open(P)", "open(P, 'a')"),
        ("a.pkl.gz", "gzip.open(P)", "gzip.open(P, mode='wb')"),
        ("a.bin", "Path(P).open('rb')", "Path(P).open('wb')"),
        ("a.bin", "Path(P).read_bytes()", "Path(P).write_bytes(x)"),
        ("a.bin", "open(P, 'rb')", "os.replace('new.bin', P)"),
        ("a.bin", "open(P, 'rb')", "Path('new.bin').replace(P)"),
        ("model.joblib", "joblib.load(P)", "joblib.dump(x, P)"),
        ("faces.pt", "torch.load(P)", "torch.save(x, f=P)"),
        ("faces.npy", "np.load(P)", "np.save('faces', x)"),
        ("faces.npz", "np.load(P)", "np.savez_compressed(P, a=x)"),
        ("rows.parquet", "pd.read_parquet(P)", "x.to_parquet(P)"),
        ("a.bin", "np.fromfile(P)", "x.tofile(P)"),
        ("a.bin", "flask.send_file(P)", "shutil.copy(x, P)"),
        ("a.h5", "pd.read_hdf(P)", "x.to_hdf(path_or_buf=P)"),
        ("a.ini", "parser.read(P)", "parser.write(open(P, 'w'))"),
        ("a.png", "cv2.imread(P)", "cv2.imwrite(P, x)"),
        ("a.xlsx", "openpyxl.load_workbook(P)", "x.save(P)"),
        ("a.parquet", "pyarrow.parquet.read_table(P)", "pyarrow.parquet.write_table(x, P)"),
        ("a.hnsw", "index.load_index(P)", "index.save_index(P)"),
    ],
)
def test_a_file_of_any_suffix_needs_a_volume_if_it_outlasts_a_request(path, read, write):
    def paths(source):
        return kept({"app.py": f"{IMPORTS}P = {path!r}\n{source}"})

    assert paths(f"{read}\n{ROUTE} {write}") == paths(f"{ROUTE} {read}\n {write}") == [path]
    assert paths(f"{write}\n{ROUTE} {read}") == paths(f"{ROUTE} {write}") == []
    assert paths(f"{ROUTE} {write}\n {read}") == ([path] if "'a'" in write else [])


SAVE, LOAD = "joblib.dump(x, 'a.pkl')", "joblib.load('a.pkl')"
HELPERS = f"def save(x): {SAVE}\ndef load(): return {LOAD}\n"


@pytest.mark.parametrize(
    ("source", "paths"),
    [
        (f"{HELPERS}load()\n{ROUTE} save(x)", ["a.pkl"]),
        (f"{HELPERS}load()\nbutton.click(save)", ["a.pkl"]),
        (f"{HELPERS}{ROUTE} if x: save(x)\n load()", ["a.pkl"]),
        (
            f"class Store:\n def __init__(s): {LOAD}\n def put_one(s, x): {SAVE}\nS = Store()\n{ROUTE} S.put_one(x)",
            ["a.pkl"],
        ),
        (f"def get(u): joblib.load(f'users/{{u}}.pkl')\n{ROUTE} joblib.dump(x, f'users/{{x}}.pkl')", ["users/"]),
        (f"{HELPERS}def ensure():\n if ready(): return\n save([])\n{ROUTE} ensure()\n save([*load(), x])", ["a.pkl"]),
        (f"{HELPERS}load()\nROUTES = {{'/': save}}", ["a.pkl"]),
        (f"{HELPERS}load()\n{ROUTE} if x.force or not os.path.exists('a.pkl'): save(x)", ["a.pkl"]),
        (f"{HELPERS}load()\n{ROUTE} if os.path.exists('a.pkl') and not x.force: return\n save(x)", ["a.pkl"]),
        (f"def get(u): open(f'u/{{u}}.a')\n{ROUTE} if not os.path.exists(p := f'u/{{x}}.a'): open(p, 'w')", ["u/"]),
        (f"def get(u): flask.send_file(f'up/{{u}}')\n{ROUTE} x.save(f'up/{{x.name}}')", ["up/"]),
        (f"@dataclass\nclass Store: path: str\nS = Store('a.pkl')\nopen(S.path)\n{ROUTE} x.save(S.path)", ["a.pkl"]),
        (f"class C:\n @property\n def at(s): return 'a.pkl'\nopen(C().at)\n{ROUTE} x.save(C().at)", ["a.pkl"]),
        (f"D = shelve.open('data/shelf')\n{ROUTE} D[x] = 1", ["data/"]),
        (f"D = tinydb.TinyDB('a.json')\n{ROUTE} D.insert(x)", ["a.json"]),
        (f"D = shelve.open('data/shelf', 'r')\n{ROUTE} x[0] = D[x]", []),
        (f"D = shelve.open('data/shelf')\n{ROUTE} return D[x]", []),
        (f"def run(p): open(p)\n{ROUTE} p = f'up/{{x.name}}'\n if x: x.save(p)\n run(p)", []),
        (f"{HELPERS}{ROUTE} if x: {SAVE}\n else: x.save('a.pkl')\n load()", []),
        (f"{HELPERS}@click.command()\ndef train(x): save(x)\n{ROUTE} load()", []),
        (f"{HELPERS}{ROUTE} if not os.path.exists('a.pkl') or not os.path.exists('b'): save(x)\n load()", []),
        (f"{HELPERS}{ROUTE} save(x)\n if x: load()", []),
        (f"{HELPERS}def train(x): save(x)\n{ROUTE} load()", []),
        (f"{HELPERS}{ROUTE} if not os.path.exists('a.pkl'): save(x)\n load()", []),
        (f"{HELPERS}{ROUTE} if Path('a.pkl').exists(): return load()\n save(x)", []),
        (f"{ROUTE} try: {LOAD}\n except OSError: {SAVE}", []),
        (f"{ROUTE} with open('in.json', 'w') as f: f.write(x)\n open('in.json')", []),
        (f"def get(u): open(f'/{{u}}.pkl')\n{ROUTE} open(f'/{{x}}.pkl', 'w')", []),
    ],
)
def test_scratch_files_and_those_that_it_can_make_again_need_none(source, paths):
    assert kept({"app.py": IMPORTS + source}) == paths


def test_a_shelf_among_the_code_needs_a_folder_of_its_own():
    text = report(APP | {"app.py": f"{FLASK}import shelve\n{ROUTE} shelve.open('shelf')[x] = 1"})
    assert "db/shelf" in text
    assert volumes_in(text) == []


@pytest.mark.parametrize("words", [[], ["--container"]])
def test_the_printed_command_keeps_a_pickled_index(words):
    assert volumes_in(report(APP | {"app.py": f"{FLASK}{IMPORTS}{LOAD}\n{ROUTE} {SAVE}"}, *words)) == ["a.pkl"]
