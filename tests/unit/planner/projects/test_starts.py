"""How a project's declarations become a start, and which of them are named as differences."""

import sys
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from idunno.base.errors import InvalidArgument
from idunno.client.deploy.reporting import last_warnings
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import launch_in
from idunno.models.known import pythons
from idunno.models.signature import Signature
from idunno.planner.starts import recipes, servers
from idunno.planner.starts.steps import Shell
from tests.unit.planner.projects.finding import PREDICT, _in_a_project, contents, find, sent  # noqa: F401

PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
FLASK = "import flask\napp = flask.Flask(__name__)\n"
FASTAPI = "import fastapi, uvicorn\napp = fastapi.FastAPI()\n"
MAIN = "if __name__ == '__main__':\n    load()\n    "
SCRIPT = FLASK + MAIN + "app.run()"
CMD = "\nCMD gunicorn app:app"
PLAIN = f"""ARG V={PYTHON}
FROM python:${{V}}-slim AS base
FROM base
ENV PYTHONUNBUFFERED=1 \\
    PORT=80
WORKDIR /app
RUN useradd -m web && apt-get update && rm -rf /var/lib/apt/lists/*
RUN --mount=type=cache,target=/c pip install -U pip && pip install --no-cache-dir -r requirements.txt gunicorn
COPY --chown=web . .
CMD exec gunicorn --bind :$PORT --access-logfile - --preload app:app
"""


def launch(files, **options):
    return launch_in(contents(find({"app.py": SCRIPT, **files}, **options))[ENTRY])


def compose(service):
    return {
        "Dockerfile": CMD,
        "compose.yaml": f"services:\n  web:\n    build: .\n    {service}",
    }


@pytest.mark.parametrize(
    ("command", "files", "workers", "threads"),
    [
        ("gunicorn app:app", {}, 0, 1),
        ("gunicorn -w4 --threads=2 app:app", {}, 4, 2),
        ("poetry run python -m gunicorn app:app -w ${N:-3} > log 2>&1", {}, 3, 1),
        ("gunicorn -w $((2 * $(nproc) + 1)) app:app", {}, 2, 1),
        ("WEB_CONCURRENCY=1 GUNICORN_CMD_ARGS='--threads 3' gunicorn app:app", {}, 1, 3),
        ("gunicorn -k uvicorn.workers.UvicornWorker --threads 2 app:app", {}, 0, 0),
        ("gunicorn -w 1 app:app", {"gunicorn.conf.py": "workers = 4\nthreads = int(os.getenv('T', '6'))"}, 1, 6),
        ("gunicorn -c c/g.py", {"c/g.py": "wsgi_app = 'app:app'\nworkers = os.cpu_count() * 2"}, 2, 1),
        ("bash go.sh", {"go.sh": 'set -e\r\nARGS="-w 2 --threads 5"\r\nexec gunicorn $ARGS app:app # it'}, 2, 5),
        ("./entry gunicorn -w 2 app:app", {"entry": '#!/bin/sh\nexec "$@"'}, 2, 1),
        ("uvicorn app:app --workers 1 --reload", {}, 1, 0),
        ("waitress-serve --port=80 app:app", {}, 0, 4),
        ("flask run --without-threads", {}, 0, 1),
        ("uwsgi --http :80 --wsgi-file app.py --callable app --processes 2", {}, 2, 1),
    ],
)
@pytest.mark.sampled
def test_a_server_imports_the_app_with_its_workers_and_threads(command, files, workers, threads):
    found = launch({"Procfile": f"web: {command}", **files})
    assert (found.workers, found.start.threads, found.start.script, found.start.differences) == (
        workers,
        threads,
        "",
        (),
    )


@pytest.mark.parametrize(
    ("files", "web", "script"),
    [
        ({}, "", "app.py"),
        ({}, "app:app", "app.py"),
        ({"wsgi.py": "from app import app"}, "", "app.py"),
        ({"app.py": FLASK, "run.py": "import app, waitress\nwaitress.serve(app.app)"}, "", "run.py"),
        ({"app.py": FLASK + "def main(): app.run()\n" + MAIN + "main()"}, "", "app.py"),
        ({"app.py": FLASK + "def unused(): app.run()\n" + MAIN + "train()"}, "", ""),
        ({"app.py": FASTAPI + MAIN + "asyncio.run(train())"}, "", ""),
        ({"app.py": FASTAPI + MAIN + "uvicorn.run('gone:app')"}, "", ""),
        ({"app.py": FASTAPI, "run.py": "import uvicorn\n" + MAIN + "uvicorn.run('app:app')"}, "", "run.py"),
        ({"Procfile": "web: gunicorn app:app"}, "app:app", ""),
        ({"app.py": FLASK + "def f(): return net\n" + MAIN + "net = 1"}, "app:app", "app.py"),
        ({"app.py": FLASK + "def f(): return net\n" + MAIN + "net = 1"}, "", ""),
        ({"app.py": FLASK + "def make(a): ...\n" + MAIN + "make('a').run(port=1)"}, "app:make('b')", ""),
    ],
)
@pytest.mark.sampled
def test_a_script_runs_if_it_is_the_apps_start(files, web, script):
    assert launch(files, web=web).start.script == script


def test_a_named_app_is_served_beside_the_one_that_its_script_runs():
    files = {"app.py": FLASK + "admin = flask.Flask('a')\n" + MAIN + "app.run()"}
    assert [launch(files, web=f"app:{name}").start.serves_named for name in ("app", "admin")] == [False, True]


def test_of_two_servers_the_one_with_fewer_threads_is_followed():
    start = launch({"start.sh": "if [ -f live ]; then gunicorn app:app; else flask run; fi"}).start
    assert (start.threads, len(start.differences)) == (1, 2)  # the guess, and the other line


@pytest.mark.parametrize(
    ("files", "options", "app", "is_guess"),
    [
        ({}, {}, "live:app", False),
        ({}, {"env": {"MODE": "dev"}}, "app:app", False),
        ({"model.toml": "[env]\nMODE = 'dev'"}, {}, "app:app", False),
        ({".env": "MODE=dev"}, {"env_file": Path(".env")}, "app:app", True),
    ],
)
def test_the_deploys_variables_choose_a_scripts_branch(files, options, app, is_guess):
    script = 'if [ "$MODE" != dev ]; then gunicorn --threads 4 live:app; else gunicorn app:app; fi'
    found = launch({"live.py": FLASK, "start.sh": script, **files}, **options)
    assert (found.app, bool(found.start.differences)) == (app, is_guess)


@pytest.mark.parametrize(
    ("command", "server"),
    [("python manage.py runserver", "runserver"), ("gunicorn shop.wsgi", "gunicorn"), ("uwsgi -w shop.wsgi", "")],
)
def test_a_start_has_the_server_that_its_app_can_notice(command, server):
    files = {"manage.py": "import shop.wsgi", "shop/wsgi.py": "application = get_wsgi_application()"}
    assert find(files | {"Procfile": f"web: {command}"}).run_files.launch.start.server == server


def test_a_run_call_has_its_workers():
    assert launch({"app.py": FASTAPI + MAIN + "uvicorn.run('app:app', workers=1)"}).workers == 1


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_plain_project_has_no_warning(encoding):
    files = compose("ports: ['80:80']") | {"Dockerfile": PLAIN, ".python-version": f"{PYTHON}.1\n"}
    files |= {"ui/Dockerfile": "FROM node\nRUN npm ci", "Dockerfile.ui": "ENV A=1\nCMD streamlit run ui.py"}
    found = find(
        {"app.py": SCRIPT} | {name: text.replace("\n", "\r\n").encode(encoding) for name, text in files.items()}
    )
    assert found.warnings == []


@pytest.mark.parametrize(
    ("files", "value"),
    [
        ({"Dockerfile": "ENV PYTHONHASHSEED 3"}, "PYTHONHASHSEED=3"),
        ({"Dockerfile": "RUN apt-get update && apt-get install -y \\\n ffmpeg" + CMD}, "ffmpeg"),
        ({"Dockerfile": "RUN pip install -r requirements.txt && python fit.py" + CMD}, "python fit.py"),
        ({"Dockerfile": "RUN pip install numpy==1.24" + CMD}, "numpy==1.24"),
        ({"Dockerfile": "ENV PIP_EXTRA_INDEX_URL=https://a.example/b" + CMD}, "a.example"),
        ({"Dockerfile": "RUN pip install --find-links=https://a.example ." + CMD}, "a.example"),
        ({"Dockerfile": "RUN uv sync --index-url https://a.example" + CMD}, "a.example"),
        ({"Dockerfile": "RUN echo 2 > limit.txt" + CMD}, "limit.txt"),
        ({"Dockerfile": 'VOLUME ["/app/index"]' + CMD}, "/app/index"),
        ({"Dockerfile": "FROM pytorch/pytorch" + CMD}, "pytorch/pytorch"),
        ({"Dockerfile": "CMD make serve"}, "make serve"),
        ({"prod.json": "", "Dockerfile": "COPY prod.json config.json" + CMD}, "prod.json"),
        ({"exported/weights": "", "Dockerfile": "COPY exported/ ./model" + CMD}, "exported"),
        ({"Procfile": "web: django-admin runserver"}, "runserver"),
        ({"Procfile": "web: flask run --debug"}, "--debug"),
        ({"app.service": "ExecStart=gunicorn app:app"}, "not read"),
        ({"serve.py": "from app import app\nfrom waitress import serve\nserve(app, threads=1)"}, "__main__"),
        ({"app.py": FASTAPI + MAIN + "uvicorn.run(app, **options)"}, "options"),
        ({"app.py": "from gevent import monkey\nmonkey.patch_all()\n" + FLASK}, "patch_all"),
        ({"pyproject.toml": "scripts.a = 'app:a'", "app.py": FLASK + "def a(): load(); app.run()"}, "__main__"),
        ({"packages.txt": "libgl1\n"}, "libgl1"),
        ({"Procfile": "web: gunicorn app:app\nrelease: flask db upgrade"}, "flask db upgrade"),
        ({"Procfile": "web: gunicorn -k gevent app:app"}, "gevent"),
        ({"Procfile": "web: gunicorn --threads $N app:app"}, "--threads $N"),
        ({"Procfile": "web: uvicorn app:app --root-path /api"}, "--root-path /api"),
        ({"Procfile": "web: uvicorn app:app --limit-concurrency 1"}, "--limit-concurrency 1"),
        ({"Dockerfile": CMD, "Procfile": "web: python app.py"}, "python app.py"),
        ({"gunicorn.conf.py": "def on_starting(server): load()"}, "on_starting"),
        ({"start.sh": "source settings\ngunicorn app:app"}, "source settings"),
        (compose("volumes: ['index:/index']"), "/index"),
        (compose("env_file: settings"), "settings"),
        (compose("depends_on: [db]"), "db"),
        (compose("a: ["), "cannot be read"),
        ({"app.py": FASTAPI + "@app.websocket('/live')\ndef f(): ..."}, "/live"),
        ({"app.py": FASTAPI + MAIN + "uvicorn.run(app, port=1, lifespan='off')"}, "lifespan"),
        ({"app.py": FLASK + MAIN + "bjoern.run(app)"}, "__main__"),
        ({"app.py": FLASK + "if __name__ == '__main__': os.system('gunicorn app:app')"}, "__main__"),
    ],
)
@pytest.mark.sampled
def test_a_difference_is_one_line_with_its_file_and_value(files, value):
    (line,) = find({"app.py": SCRIPT, **files}).warnings
    assert line.startswith(list(files)[-1])
    assert value in line


@pytest.mark.parametrize(
    ("install", "other"),
    [("pip install --no-cache-dir -r api.txt", "api.txt"), ("pipenv install --system --deploy", "Pipfile.lock")],
)
def test_a_list_that_only_the_projects_build_installs_is_a_difference(install, other):
    files = {"requirements.txt": "flask", "api.txt": "flask==3.0.0"}
    files["Pipfile.lock"] = '{"_meta": {}, "default": {"flask": {"version": "==3.0.0"}}}'
    files["Dockerfile"] = f"WORKDIR /app\nCOPY . .\nRUN {install}{CMD}"
    (line,) = launch(files).start.differences
    assert other in line
    assert find({}).warnings == [line]
    assert launch({}, requirements=Path(other)).start.differences == ()


def test_a_list_that_is_included_or_for_development_is_no_difference():
    files = {"requirements.txt": "-r base.txt", "base.txt": "flask", "requirements-dev.txt": "pytest"}
    files["Dockerfile"] = "RUN pip install -r base.txt -r requirements-dev.txt -r requirements.txt" + CMD
    assert launch(files).start.differences == ()


def test_each_of_several_lists_that_a_build_installs_counts():
    files = {"requirements.txt": "flask", "more.txt": "six"}
    files["Dockerfile"] = "RUN pip install -r requirements.txt -r more.txt" + CMD
    (line,) = launch(files, requirements=Path("more.txt")).start.differences
    assert "requirements.txt" in line


def test_a_build_installs_the_list_of_the_folder_that_it_has_entered():
    files = {"api/app.py": SCRIPT, "api/requirements.txt": "flask", "requirements.txt": "jupyter"}
    files["Dockerfile"] = "RUN cd api && pip install -r requirements.txt\nCMD gunicorn --chdir api app:app"
    assert find(files).warnings == []


def test_the_path_of_a_private_index_is_not_shown():
    (line,) = find({"app.py": SCRIPT, "Dockerfile": "RUN uv sync --index https://a.example/sesame" + CMD}).warnings
    assert "a.example" in line
    assert "sesame" not in line


def test_a_lock_that_is_not_read_is_named():
    found = find({"app.py": SCRIPT, "pyproject.toml": "[project]\ndependencies = ['flask']", "pdm.lock": ""})
    assert ["pdm.lock" in note for note in found.notes if note.startswith("warning:")] == [True]


@pytest.mark.parametrize(
    ("file", "code", "has_warning"),
    [
        (".env", "", True),
        (".env.example", "", False),
        (".env.example", "os.getenv('LIMIT')", True),
        (".env.example", "import dotenv", True),
        ("frontend/.env", "", False),
        ("config/.env", "open('config/.env')", True),
    ],
)
def test_a_file_of_variables_gets_a_warning_if_the_app_may_read_them(file, code, has_warning):
    assert bool(find({"app.py": FLASK + code, file: "LIMIT=2"}).warnings) == has_warning


def test_what_the_deployer_has_given_is_no_difference():
    files = {"Dockerfile": f"ENV A=1 B=2{CMD} -t 90", "model.toml": "timeout = 90\nenv.B = '2'"}
    assert launch(files, env={"A": "1"}).start.differences == ()


@pytest.mark.parametrize(
    "line",
    [
        "ENV API_KEY=sesame",
        "ENV DB=postgres://a:sesame@db/a",
        "ENV PIP_INDEX_URL=https://a.example/sesame/simple",
        "RUN pip install -f https://a.example/sesame .",
        "RUN W=sesame mysql -psesame && dvc remote modify password sesame",
        "RUN hf auth login --token sesame",
        "RUN curl -H 'Authorization: Bearer sesame' -u a:sesame https://a.example/m?sig=sesame",
        "RUN git clone https://sesame@a.example/a",
    ],
)
def test_no_credential_is_stored(line):
    found = find({"app.py": SCRIPT, "Dockerfile": line + CMD})
    assert found.warnings or found.secrets
    assert b"sesame" not in b"".join(contents(found).values())


@pytest.mark.parametrize("code", [{"app.py": SCRIPT}, {"model.py": PREDICT}])
@pytest.mark.parametrize(
    ("file", "text"),
    [
        (".python-version", "3.9.1"),
        ("runtime.txt", "python-3.9.1"),
        ("Dockerfile", "FROM tiangolo/uvicorn-gunicorn-fastapi:python3.9"),
        ("pyproject.toml", "[project]\nrequires-python = '>=3.9,<3.11'"),
        ("Pipfile", "[requires]\npython_version = '3.9'"),
        ("environment.yml", "dependencies:\n  - python=3.9.1=h0_0"),
        ("app.yaml", "runtime: python39"),
    ],
)
def test_an_older_python_than_the_sandbox_has_is_named(code, file, text):
    (line,) = find({**code, file: text}).warnings
    assert all(part in line for part in (file, "3.9", pythons.RANGE))


def test_ranges_of_pythons_are_compared_by_minor_release():
    fitting = ["3", "3.11.2", "3.11.*", ">=3.9", "^3.9", "~=3.9", "~3.11", "<3.11.5", "3.8 || 3.11", "*"]
    others = ["3.1", "3.10", ">=3.12", "^3.12", "~=3.9.1", "~3.10", ">=3.8,<3.11", "!=3.11.*", "^2.7"]
    assert [one for one in fitting + others if pythons.allows(one, "3.11.7")] == fitting


def test_the_warning_of_another_python_repeats_no_version_and_has_one_order():
    declared = {"runtime.txt": "3.7", "pyproject.toml": "3.7.*"}
    (line,) = pythons.unmet(declared)
    assert line.count("3.7") == 1
    assert pythons.unmet(dict(reversed(declared.items()))) == [line]


@pytest.mark.real_time
async def test_what_only_the_worker_finds_is_warned_of_beside_the_projects_differences():
    found, of_the_lock = find({"app.py": SCRIPT, "Dockerfile": "ENV A=b" + CMD}), "uv.lock is for another platform"
    signature = Signature("web", (), (), differences=(of_the_lock, *found.run_files.launch.start.differences))
    assert await last_warnings(AsyncMock(), found, signature) == [of_the_lock, *found.warnings]


def test_code_that_does_not_parse_names_both_pythons():
    with pytest.raises(InvalidArgument, match=rf"2\.7.*{PYTHON}"):
        find({"app.py": FLASK + "print 'a'", "runtime.txt": "python-2.7.1"})


def test_threads_are_only_for_apps():
    with pytest.raises(InvalidArgument, match="threads"):
        find({"model.py": PREDICT, "model.toml": "threads = 2"})


@pytest.mark.parametrize(
    ("code", "file"),
    [
        ("open(Path(__file__).with_suffix('.csv'))", "app.csv"),
        ("open('.'.join(reversed(['csv', 'rates'])))", "rates.csv"),
        ("def table(name): return open(f'data/{name}.csv')", "data/rates.csv"),
        ("[open(one) for one in Path('data').iterdir()]", "data/rates.csv"),
        ("shelve.open('rates')", "rates.db"),
        ("files('shop.data').iterdir()", "shop/data/a.txt"),
        ("create_engine('sqlite:///./rates.db')", "rates.db"),
        ("sqlite3.connect('file:rates.db?mode=ro', uri=True)", "rates.db"),
        ("importlib.import_module(f'plugins.{name}')", "zones.csv"),
        ("app.config.from_object('plugins.a.Production')", "zones.csv"),
    ],
)
def test_data_that_an_app_opens_is_sent(code, file):
    found = find({"app.py": FLASK + code, "plugins/a.py": "open('zones.csv')", file: "", "people.csv": ""})
    assert sent(found) == {"app.py", "plugins/a.py", file}


def test_djangos_settings_lead_to_its_database_and_its_apps_packages():
    wsgi = "environ.setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')\napplication = get_wsgi_application()"
    settings = "INSTALLED_APPS = ['risk.apps.Risk']\nDATABASES = {'default': {'NAME': BASE_DIR / 'db.sqlite3'}}"
    files = {"shop/wsgi.py": wsgi, "shop/settings.py": settings, "manage.py": "", "db.sqlite3": ""}
    files |= {"risk/apps.py": "", "risk/models.py": "import joblib"}
    found = find({f"site/{name}": text for name, text in files.items()})
    assert "site/db.sqlite3" in sent(found)
    assert launch_in(contents(found)[ENTRY]).directory == "site"
    assert b"joblib" in contents(found)["requirements.txt"]


@given(
    st.lists(st.sampled_from([*" \n\\'\"$(){}=;&>#-", "CMD ", "ENV ", "sh -c ", "python ", "-m", "gunicorn ", "a.sh"]))
)
def test_any_text_is_read_to_its_end(parts):
    text = "".join(parts)
    recipe = recipes.of_dockerfile("Dockerfile", f"CMD {text}")
    shell = Shell(recipe.env, lambda path: (path, text) if path.endswith(".sh") else None)
    for step in shell.steps("Dockerfile", recipe.command):
        server = servers.invocation(step.source, step.words)
        assert server is None or server.threads >= 0
