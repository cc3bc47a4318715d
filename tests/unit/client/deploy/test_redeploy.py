"""What a redeploy keeps of the serving version."""

import pickle
import shlex
from functools import partial

import pytest

from idunno.base.errors import InvalidArgument
from idunno.client.deploy.planning import check_keeps_kind
from idunno.models.hosted.access import Access
from idunno.models.hosted.containers import Container
from idunno.models.kinds.launch import Entry, GivenOptions, Launch
from idunno.models.kinds.repositories import Choices
from idunno.planner.builds.redeploy import kept_options, with_foreign_code
from idunno.planner.projects.find import find_project
from idunno.planner.runs.options import ProjectOptions
from tests.containers.engine import write_files

APP = "import flask\napp = flask.Flask(__name__)\napp.get('/')(str)\n"
FILES = {"main.py": APP, "admin.py": APP, "Procfile": "web: gunicorn main:app", "model.joblib": ""}
CONTAINER = Container("", "amd64", port=81, flags=(("--command", "serve"), ("--port", "81"), ("--apt", "jq")))


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    return tmp_path


def kept(old, path=".", files=FILES, *, in_container=False, **given):
    options = kept_options(ProjectOptions(path=path, **given), old, files, in_container=in_container)
    return " ".join(map(shlex.join, options.flags()))


def test_a_named_app_is_kept_and_a_discovered_one_follows_the_project():
    launch = Launch("admin:app")
    assert kept(Entry("admin.py", launch, GivenOptions(web="admin:app"))) == "--web admin:app"
    assert kept(Entry("admin.py", launch, GivenOptions())) == ""


def test_a_version_without_a_record_keeps_its_app_unless_the_project_starts_a_new_one():
    old = Entry("admin.py", Launch("admin:app", "/p"))
    assert kept(old) == "--web admin:app --route /p"
    assert kept(old, files=["admin.py"]) == "--route /p"
    assert kept(old, "model.joblib") == ""


def test_an_app_replaces_the_model_file_beside_it_only_on_request(project):
    (project / "model.joblib").write_bytes(pickle.dumps("sklearn.svm"))
    options = ProjectOptions(path=".")
    found = find_project(project, "", Choices(), options)
    with pytest.raises(InvalidArgument, match=r"--web main\.py"):
        check_keeps_kind("sklearn", found, options)
    check_keeps_kind("sklearn", found, ProjectOptions(path=".", web="main.py"))
    check_keeps_kind("web", found, options)


def test_a_container_keeps_what_still_applies(project):
    old = Entry(launch=Launch(route="/p", container=CONTAINER))
    assert kept(old, in_container=True, port=82) == "--route /p --container --command serve --port 82 --apt jq"
    assert "--command" not in kept(old, in_container=True, web="main:app")
    assert kept(old) == "--route /p"
    (project / "Dockerfile").write_text("FROM python")
    assert "--apt" not in kept(old, in_container=True)


def test_an_engine_keeps_its_task_and_options_until_a_route_replaces_them():
    flags = ("--task", "chat"), ("--option", "batch_requests=8"), ("--option", "model=a=b")
    engine = Entry(launch=Launch(container=Container("", "amd64", flags=flags)))
    app = Entry(launch=Launch(route="/p", container=Container("", "amd64")))
    image = partial(kept, path="image:engine", in_container=True)
    assert image(engine) == "--task chat --option batch_requests=8 --option model=a=b"
    given = Choices("embeddings", options={"model": "c"})
    assert image(engine, choices=given) == "--task embeddings --option batch_requests=8 --option model=c"
    assert (image(engine, route="/p"), image(app, choices=Choices("chat"))) == ("--route /p", "--task chat")


@pytest.mark.parametrize("name", ["gone.txt", __file__], ids=["missing", "outside"])
def test_a_kept_file_must_be_in_the_project(name):
    with pytest.raises(InvalidArgument, match="give `--requirements`"):
        kept(Entry("main.py", given=GivenOptions(requirements=name)))


@pytest.mark.parametrize("path", [".", "src/main.py"])
def test_a_kept_list_of_packages_may_lie_above_the_app(project, path):
    write_files(project, {"src/main.py": APP, "requirements.txt": "flask", "prod.txt": "flask"})
    old = Entry("src/main.py", given=GivenOptions(web="src/main.py", requirements="prod.txt"))
    assert "--requirements prod.txt" in kept(old, path)


@pytest.mark.parametrize("path", [".", "page"])
def test_a_kept_dockerfile_is_found_from_the_project_and_from_its_own_folder(project, path):
    write_files(project, {"page/Dockerfile": "FROM python", "api/Dockerfile": "FROM python"})
    old = Entry(launch=Launch(container=CONTAINER), given=GivenOptions(dockerfile="page/Dockerfile"))
    assert kept_options(ProjectOptions(path=path), old, (), in_container=True).path == "page/Dockerfile"
    with pytest.raises(InvalidArgument, match="not in api/"):
        kept(old, "api", in_container=True)


def test_a_new_dockerfile_replaces_no_named_app_by_another(project):
    (project / "Procfile").unlink()
    (project / "Dockerfile").write_text("FROM python\nCOPY main.py admin.py ./\nCMD gunicorn main:app")
    written = Launch(container=Container("", "amd64"))
    admin, main = (Entry("", written, GivenOptions(web=web)) for web in ("admin.py", "main.py:app"))
    with pytest.raises(InvalidArgument, match="--command"):
        kept(admin, in_container=True)
    assert kept(admin, "Dockerfile", in_container=True) == ""
    in_sandbox = Entry("admin.py", given=admin.given)  # its user has asked for the container
    assert kept(main, in_container=True) == kept(in_sandbox, in_container=True) == "--container"
    assert kept(admin, in_container=True, command="serve") == "--container --command serve"


@pytest.mark.parametrize("beside", [{}, {"admin.py": APP}], ids=["model", "app"])
@pytest.mark.parametrize(
    "broken",
    [{"main.py": APP + "def"}, {"main.py": "from core import make\napp = make()", "core.py": "import flask\ndef"}],
    ids=["entry", "factory"],
)
def test_a_syntax_error_replaces_the_app_by_nothing_beside_it(project, broken, beside):
    for name in ("admin.py", "Procfile"):
        (project / name).unlink()
    write_files(project, broken | beside)
    with pytest.raises(InvalidArgument, match=f"{[*broken][-1]} does not parse"):
        kept(Entry("main.py", given=GivenOptions()))


def test_an_app_may_move_or_be_ignored_but_is_not_lost_by_a_change_of_its_code(project):
    old = Entry("main.py", Launch("main:app", "/p"), GivenOptions())
    write_files(project, {"main.py": "print(1)", "Procfile": "", "python2.py": "print 1"})
    assert kept(old) == "--route /p"
    (project / "admin.py").unlink()
    with pytest.raises(InvalidArgument, match="--web"):
        kept(old)
    write_files(project, {".idunnoignore": "main.py"})
    assert kept(old) == ""


@pytest.mark.parametrize("code", [{"command": "serve"}, {"web": "main:make('x')"}])
def test_code_of_another_user_gains_no_rights_unless_it_is_repeated(code):
    plain, foreign = ProjectOptions(path="."), ProjectOptions(path=".", **code)
    assert with_foreign_code(plain, foreign, is_from_peer=True).has_foreign_code
    assert with_foreign_code(foreign, foreign, is_from_peer=False) == foreign
    for given, is_from_peer in ((plain, False), (ProjectOptions(access=Access(("KEY",))), True)):
        with pytest.raises(InvalidArgument, match="give it yourself"):
            with_foreign_code(given, foreign, is_from_peer=is_from_peer)
