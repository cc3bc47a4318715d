"""The Pythons that a deploy leaves its workers to choose from."""

from pathlib import Path

import pytest

from idunno.base.errors import InvalidArgument
from idunno.models.known.pythons import SUPPORTED
from idunno.models.requirements.python_choice import read_choice
from tests.unit.planner.projects.finding import PREDICT, _in_a_project, contents, find  # noqa: F401

APP = "import flask\napp = flask.Flask(__name__)\n"
BOTH = pytest.mark.parametrize("code", [{"app.py": APP}, {"model.py": PREDICT}])


def allowed(found):
    return " ".join(found.run_files.requirements.python.allowed)


@BOTH
@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({".python-version": "3.12.4\r\n"}, "3.12"),
        ({".python-version": "3.12".encode("utf-8-sig")}, "3.12"),
        ({"runtime.txt": "python-3.11.9"}, "3.11"),
        ({"pyproject.toml": "[project]\nrequires-python = '>=3.9,<3.13'"}, "3.11 3.12"),
        ({"pyproject.toml": "[project]\nrequires-python = '>=3.12'", ".python-version": "3.13"}, "3.13"),
        ({"Dockerfile": "FROM python:3.11-slim\nCMD gunicorn app:app"}, "3.11"),
        ({"Dockerfile": "FROM python:3.11-slim\nCMD gunicorn app:app", ".python-version": "3.12"}, "3.12"),
        ({".python-version": "3.9"}, " ".join(SUPPORTED)),
    ],
)
def test_what_a_project_declares_limits_them_unless_python_is_given(code, files, expected):
    assert allowed(find(code | files)) == expected
    given = find({}, python="3.15")
    assert (allowed(given), [one for one in given.warnings if "Python" in one]) == ("3.15", [])


def test_requirements_stay_as_they_are_if_nothing_limits_them():
    files = {"model.py": PREDICT, "requirements.txt": "six", "pyproject.toml": "requires-python = '>=3.8'"}
    assert contents(find(files))["requirements.txt"] == b"six"


@pytest.mark.parametrize("listed", [{}, {"requirements.txt": ""}])
@pytest.mark.parametrize(("python", "lines"), [("3.12", ["pandas"]), ("3.14", [])])
def test_a_model_without_requirements_gets_its_imports_where_it_cannot_have_the_nodes_packages(listed, python, lines):
    found = find({"model.py": "import pandas\n" + PREDICT, **listed}, python=python)
    assert found.run_files.requirements.lines == lines


def test_an_app_with_lazy_imports_is_found_with_its_packages():
    found = find({"app.py": "lazy import pandas\nlazy " + APP, ".python-version": "3.15"})
    assert (found.runtime, allowed(found), found.run_files.requirements.lines) == ("web", "3.15", ["flask", "pandas"])


@BOTH
def test_an_export_is_the_same_version_again(code, tmp_path, monkeypatch):
    stored = contents(find(code | {"requirements.txt": "flask"}, python="3.12"))
    monkeypatch.chdir(tmp_path)
    again = find({f"export/{name}": content for name, content in stored.items()}, "export")
    assert contents(again)["requirements.txt"] == stored["requirements.txt"]
    assert allowed(find({}, "export", python="3.13")) == "3.13"


@pytest.mark.parametrize("python", ["3.10", "3.16", "3", "/usr/bin/python3", "../3.12", "3.12 "])
def test_only_a_supported_version_is_taken(python):
    with pytest.raises(InvalidArgument):
        find({"model.py": PREDICT}, python=python)
    with pytest.raises(InvalidArgument):
        read_choice(b'# idunno python: {"allowed": ["%b"]}' % python.encode())


def test_an_onnx_model_keeps_the_python_that_has_onnxruntime():
    model = (Path(__file__).parents[4] / "idunno/models/examples/iris.onnx").read_bytes()
    assert "requirements.txt" not in contents(find({"model.onnx": model, ".python-version": "3.15"}))
    with pytest.raises(InvalidArgument, match="--python"):
        find({}, python="3.15")
