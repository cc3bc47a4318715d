"""What a project folder is deployed as, and which of its files are sent."""

from __future__ import annotations

import pickle
import shlex
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.client.deploy.waiting import explain_failure
from idunno.client.sources.provenance import fingerprint_of_files
from idunno.models.findings import Finding, Kind, Remedy, with_findings
from idunno.models.kinds import FoundModel, find_model
from idunno.models.kinds.files import ENTRY, LFS_POINTER
from idunno.models.kinds.launch import Launch, launch_in
from idunno.models.kinds.repositories import Choices
from idunno.planner.projects import sending
from idunno.planner.projects.find import find_project
from idunno.planner.runs.options import Previous, ProjectOptions
from tests.unit.planner.projects.finding import PREDICT, Files, _in_a_project, contents, find, sent  # noqa: F401

TOY = "from fastapi import FastAPI\napp = FastAPI()\n"
APP = TOY + "@app.post('/predict')\ndef predict(row: Row):\n    return model.predict(row)\n"
FACTORY = "import flask\ndef create_app(name='a'):\n    made = flask.Flask(name)\n    return made\n"
MODEL = pickle.dumps({"sklearn.linear_model": 1, "_sklearn_version": "1.3.2"})
SCALER = pickle.dumps({"sklearn.preprocessing._data": 1})


def launch(found: FoundModel) -> Launch:
    """Without the start, which test_starts.py covers."""
    return replace(launch_in(contents(found)[ENTRY]), start=None)


def follow(message: object) -> list[FoundModel]:
    """What the commands in a message deploy."""
    commands = [shlex.split(line) for line in str(message).splitlines() if line.startswith("  idunno deploy churn ")]
    return [find({}, words[3], web=words[5] if "--web" in words else "") for words in commands]


@pytest.mark.parametrize("model", [{"model.py": PREDICT}, {"model.py": "from a import predict"}])
def test_a_model_py_keeps_its_files_and_is_told_how_to_serve_its_app(model: Files) -> None:
    found = find({**model, "app.py": APP, "train.csv": "a", ".env": "A=1", "tests/test_a.py": ""})
    before = find_model(Path())
    assert (found.runtime, contents(found)) == (before.runtime, contents(before))
    assert "--env-file .env" in found.warnings[0]
    assert [launch(one).app for one in follow(found.warnings[-1])] == ["app:app"]
    assert launch(find({}, route="/predict")) == Launch("app:app", "/predict")


@pytest.mark.parametrize(
    "other",
    [
        {"step.pkl": SCALER},
        {"inference.py": "def model_fn(folder): ..."},
        {"serve.py": "import flask\nif __name__ == '__main__':\n    made = flask.Flask('a')"},
    ],
)
def test_a_model_file_is_refused_without_what_prepares_its_input(other: Files) -> None:
    with pytest.raises(InvalidArgument) as refusal:
        find({"model.pkl": MODEL, **other})
    assert [[file.name for file in one.local] for one in follow(refusal.value)] == [["model.pkl"]]


def test_the_fetched_files_of_a_bare_model_stay_that_model() -> None:
    files = {"model.pkl": MODEL, "scaler.pkl": SCALER, "app.py": APP, ENTRY: '{"entry": "model.pkl", "api": ""}'}
    assert find(files).runtime == "sklearn"


def test_the_image_option_is_a_line_of_model_toml() -> None:
    find({"model.py": PREDICT, "model.toml": '\ufeff[[inputs]]\nname = "x"'})
    settings = find_project(Path(), "", Choices(options={"image": "0..1"}), ProjectOptions()).run_files.toml
    assert (settings.image, settings.inputs[0].name, settings.machine_version) == ({"scale": 1 / 255}, "x", 12)
    with pytest.raises(InvalidArgument, match="imagenet"):
        find_project(Path(), "", Choices(options={"image": "resnet"}), ProjectOptions())


def test_a_failure_ends_with_one_command_for_the_app_and_its_pins() -> None:
    error = with_findings(ModelFailed("no wheel"), Finding(Kind.FAILED_LOAD, "", "", Remedy(relax=True)))
    explain_failure(error, find({"app.py": APP, "model.py": PREDICT}), ProjectOptions(model="churn", path="."))
    assert str(error).endswith("\n  idunno deploy churn . --web app:app --relax")


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"serve.py": APP, "ping.py": TOY, "tests/app.py": APP, "v/pyvenv.cfg": "", "v/a.py": APP}, "serve:app"),
        ({"app.py": APP, "application.py": APP}, "app:app"),
        ({"app.py": APP, "model.py": "def predict(ticker='A', days=7): ..."}, "app:app"),
        ({"app.py": APP, "model.py": "print 'trained'"}, "app:app"),
        ({"app.py": APP, "a.pkl": MODEL, "b.pkl": MODEL}, "app:app"),
        ({"app.py": APP, "model.pkl": MODEL}, "app:app"),
        ({"app.py": APP, "model.pkl": MODEL, "scaler.pkl": SCALER}, "app:app"),
        ({"app.py": APP, "xgb.json": '{"learner":{},"version":[3,0,1]}', "model.toml": "threads = 1"}, "app:app"),
        ({"model.py": APP}, "model:app"),
        ({"app.py": "from app import create_app\napp = create_app()", "app/__init__.py": FACTORY}, "app.py:app"),
        (
            {"shop/__init__.py": FACTORY, "reset.py": "from shop import create_app\na = create_app()"},
            "shop:create_app()",
        ),
        ({"shop/__init__.py": FACTORY, "wsgi.py": "from shop import create_app\na = create_app('b')"}, "wsgi:a"),
        ({"a.py": APP + "outer = CORSMiddleware(app)\nhandler = Mangum(app)"}, "a:outer"),
        ({"a.py": "from fastapi import FastAPI\nmodel, api = None, FastAPI()"}, "a:api"),
        ({"a.py": APP + "v1 = FastAPI()\napp.mount('/v1', v1)"}, "a:app"),
        ({"sub.py": APP, "a.py": TOY + "from sub import app as v1\napp.mount('/v1', v1)"}, "a:app"),
        ({"a.py": TOY + "import views", "views.py": "from a import app\n@app.get('/')\ndef f(): ..."}, "a:app"),
        ({"a.py": APP, "b.py": TOY, "Procfile": "web: gunicorn -b :$PORT b:app\r\n".encode("utf-16")}, "b:app"),
        ({"a.py": APP, "Procfile": "web: gunicorn --chdir ../.. gone:app"}, "a:app"),
        ({"a.py": "def make(): ...", "Dockerfile": 'CMD ["sh", "-c", "uvicorn --factory a:make"]'}, "a:make()"),
        ({"a.py": APP, "b.py": TOY, "Dockerfile": "CMD ./go.sh", "go.sh": "python a.py\nexec python b.py"}, "b:app"),
    ],
)
@pytest.mark.sampled
def test_one_app_wins(files: Files, expected: str) -> None:
    assert launch(find(files)) == Launch(expected)


@pytest.mark.parametrize(
    ("code", "files", "expected"),
    [
        ("open('m.bin')", {"api/m.bin": MODEL, "requirements.txt": ""}, ("main", "api", ("",))),
        ("import b\nopen('m/m.bin')", {"m/m.bin": MODEL, "api/b.py": ""}, ("main", "", ("api", ""))),
        ("open('../m/m.bin')", {"m/m.bin": MODEL}, ("main", "api", ("",))),
        ("from api import b\nimport logging", {"api/b.py": "", "api/logging.py": ""}, ("api.main", "", ())),
        ("from .r import b", {"api/r/b.py": "from . import c", "api/r/c.py": ""}, ("api.main", "", ())),
        ("", {"Procfile": "web: uvicorn main:app --app-dir api"}, ("main", "", ("api", ""))),
        ("", {"main.py": APP, "Procfile": "web: gunicorn --chdir=api main:app"}, ("main", "api", ("",))),
        (
            "",
            {"main.py": APP, "Dockerfile": "COPY . /x\nWORKDIR /x/api\nCMD uvicorn \\\n main:app"},
            ("main", "api", ("",)),
        ),
    ],
)
@pytest.mark.sampled
def test_an_app_starts_where_its_imports_and_paths_work(code: str, files: Files, expected: tuple[Any, ...]) -> None:
    found = launch(find({"api/main.py": APP + code, **files}))
    assert (found.app.removesuffix(":app"), found.directory, found.path) == expected


def test_a_src_layout_is_on_the_path() -> None:
    found = find({"src/shop/api.py": APP + "import shop.b", "src/shop/b.py": "", "requirements.txt": ""})
    assert launch(found) == Launch("shop.api:app", path=("src", ""))


@pytest.mark.parametrize("web", ["api.main:app", "api/main.py", "./api/main.py:app", "main:app", "api/main"])
def test_the_app_is_named_as_people_type_it(web: str) -> None:
    assert find({"api/main.py": TOY, "other.py": APP}, web=web).files[0].name == "api/main.py"


@pytest.mark.parametrize("files", [{"a b/main.py": APP, "c/main.py": APP}, {"a b/m.bin": MODEL, "c/n.pkl": MODEL}])
def test_an_ambiguous_folder_gets_a_working_command_for_each_candidate(files: Files) -> None:
    with pytest.raises(InvalidArgument) as caught:
        find(files)
    assert [str(one.files[0].path) for one in follow(caught.value)] == list(files)


def test_without_an_app_the_only_model_wins() -> None:
    found = find({"out/weights.bin": MODEL, "train.py": "", "train.csv": "a"})
    assert (found.runtime, sent(found)) == ("sklearn", {"weights.bin"})


@pytest.mark.parametrize(
    ("files", "options", "cause"),
    [
        ({"app.py": APP}, {"web": "app:nope"}, "--web app:app"),
        ({"app.py": FACTORY}, {"web": "app:create_app(open('x'))"}, "literals"),
        ({"app.py": APP}, {"route": "predict"}, "/predict"),
        ({"model.pkl": MODEL}, {"route": "/predict"}, "no web app"),
        ({"model.pkl": MODEL}, {"path": "model.pkl", "route": "/predict"}, "--route"),
        ({"model.onnx": b"\x08\x07"}, {"relax": True}, "--relax"),
        ({"app.py": APP, "model.py": PREDICT + "("}, {}, "not valid Python"),
        ({"app.py": APP + "(", "m/m.pkl": MODEL}, {}, "not valid Python"),
        ({"app.py": APP, "model.toml": "["}, {}, "model.toml"),
        ({"app.py": APP + "open('m/m.pkl')", "m/m.pkl": LFS_POINTER}, {}, "git lfs pull"),
        ({"fit.py": "joblib.dump(m, 'm.pkl')"}, {}, "run the script.*fit.py"),
    ],
)
def test_a_refusal_names_the_cause(files: Files, options: dict[str, Any], cause: str) -> None:
    with pytest.raises(InvalidArgument, match=cause):
        find(files, **options)


def test_only_what_the_app_may_need_is_published() -> None:
    code = "open('conf.yaml'); read_csv('data/zips.csv'); open(f'maps/{x}.csv'); open('secrets.toml'); open(f'uploads/{x}')"
    needed = dict.fromkeys(["data/zips.csv", "data/rates.csv", "maps/a.csv", "static/a.csv", "templates/a.html"], "")
    needed |= {"app.py": APP + code + "\nload_dotenv(os.path.dirname(__file__))", "conf.yaml": "rates: data/rates.csv"}
    private = dict.fromkeys(
        [
            "data/people.csv",
            "a.ipynb",
            "tests/a.json",
            "secrets.toml",
            "prod.env",
            "users.db",
            "mlruns/0/a",
            "node_modules/a.js",
            ".git/config",
            "uploads/passport.png",
            "settings",
            "docker-compose.yml",
        ],
        "",
    )
    private["gcp.json"] = "-----BEGIN " + "PRIVATE KEY"
    found = find(needed | private, env_file=Path("settings"))
    assert sent(found) == {*needed, "uploads/.keep"}
    assert all(name.startswith(tuple(found.left_out)) for name in private)
    assert "!secrets.toml" in " ".join(found.warnings)


@pytest.mark.parametrize("main", [{"app.py": APP}, {"model.py": PREDICT}])
def test_the_ignore_file_has_the_last_word_except_on_the_file_of_secrets(main: Files) -> None:
    files = dict.fromkeys(["a.md", "data/a.csv", "data/.env", ".conf/a", ".conf/b", "vars", "weights.npy"], "")
    files |= {".idunnoignore": "\ufeff*.md\r\n!data/\r\n!.conf/a\r\n!vars\r\n", ".gitignore": "*.npy"}
    assert sent(find({**main, **files}, env_file=Path("vars"))) == {*main, "data/a.csv", ".conf/a", "weights.npy"}


def test_a_single_module_takes_only_what_it_names() -> None:
    needed = {"app.py": APP + "open('a.txt')", "a.txt": "", "templates/a.html": ""}
    assert sent(find(needed | {"diary.txt": "", "other.py": APP}, "app.py")) == set(needed)


def test_files_are_counted_after_the_choice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sending, "FILES_MAX", 3)
    assert sent(find({"app.py": APP, **{f"cats/{n}.png": "" for n in range(3)}})) == {"app.py"}
    with pytest.raises(InvalidArgument, match=r"static/ \(3\)"):
        find({f"static/{n}.png": "" for n in range(3)})


def test_what_the_app_will_lack_is_said() -> None:
    found = find({"app.py": APP + "open('m.pkl')", "fit.py": "dump(m, 'm.pkl')"})
    assert "run fit.py" in found.warnings[0]


@pytest.mark.parametrize(("previous", "is_offered"), [(Previous(), True), (Previous("web"), False)])
def test_a_route_is_offered_only_before_the_app_can_have_kept_files(previous: Previous, is_offered: bool) -> None:
    assert ("--route /predict" in " ".join(find({"app.py": APP}, previous=previous).notes)) == is_offered


@pytest.mark.parametrize("code", ["joblib.load('m/a.pkl')", "joblib.load(settings.MODEL)", r"open('M\\a.pkl')"])
def test_an_apps_pickle_gets_the_release_that_saved_it(code: str) -> None:
    found = find({"app.py": APP + code, "m/a.pkl": MODEL, "requirements.txt": "scikit-learn"})
    assert b"scikit-learn==1.3.2" in contents(found)["requirements.txt"]


@pytest.mark.parametrize("main", [{"api/app.py": APP}, {"model.py": PREDICT}, {"m/a.bin": MODEL}])
def test_the_files_of_a_version_deploy_as_that_version(main: Files) -> None:
    files = {"logs/a.log": "", "a.csv": "", ".a": "a", ".idunnoignore": "!a.csv\n!.a", "requirements.txt": "sklearn"}
    found = find({**main, **files}, env={"A": "1"})
    again = find({f"../export/{name}": content for name, content in contents(found).items()}, "../export")
    assert (again.runtime, fingerprint_of_files(again)) == (found.runtime, fingerprint_of_files(found))


@pytest.mark.parametrize(
    "start", [{"Procfile": "web: gunicorn app:app"}, {"Dockerfile": "FROM python\nCMD python app.py"}]
)
@pytest.mark.parametrize(("serving", "kind"), [("", "web"), ("web", "web"), ("python", "python")])
def test_an_app_that_the_project_starts_wins_over_a_model_py_unless_that_serves(start, serving, kind):
    files = {"model.py": PREDICT, "app.py": "import flask, model\napp = flask.Flask(__name__)\napp.run()", **start}
    assert find(files, previous=Previous(serving)).runtime == kind
