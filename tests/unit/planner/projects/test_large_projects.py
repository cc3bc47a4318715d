"""The shortcuts that keep large projects fast give the results of the plain ways."""

from __future__ import annotations

import ast
import inspect
import random
from fnmatch import fnmatchcase
from pathlib import Path
from unittest.mock import patch

import pytest

from idunno import plan_deploy
from idunno.base.errors import InvalidArgument
from idunno.models.kinds import module_index
from idunno.models.kinds.code_paths import CodePaths
from idunno.models.kinds.survey_cache import Section
from idunno.models.kinds.syntax_trees import walk
from idunno.models.kinds.usage import FileNames
from idunno.planner.projects import sending
from idunno.planner.projects.survey import surveying


def test_walk_has_the_order_of_the_standard_library() -> None:
    tree = ast.parse(inspect.getsource(module_index) + "def f(*, a):\n  global b\n  return {**a, 1: -a < 2}")
    skipped = (ast.expr_context, ast.operator, ast.boolop, ast.unaryop, ast.cmpop)
    for node in (tree, *tree.body):
        assert walk(node) == [one for one in ast.walk(node) if not isinstance(one, skipped)]


def test_file_names_match_as_in_fnmatch() -> None:
    files, rng = ["a", "a.b", "b/a", "b/ab/a.b", "[ab]/b"], random.Random(1)
    names = FileNames(files)
    for _ in range(150):
        path = "".join(rng.choices(["a", "b", "z", ".", "/", "*", "*/", "?", "[ab]", "[!z]"], k=rng.randint(1, 4)))
        patterns = [start + end for start in (path, path.removeprefix("*/")) for end in ("", "/*")]
        assert names.matching(path) == [f for f in files if f == path or any(fnmatchcase(f, p) for p in patterns)]


def test_a_parameter_has_its_values_in_the_order_of_the_code() -> None:
    source = "f('a')\ndef f(path='b'):\n  path += '.csv'\n  return path\nf(path='c')"
    tree = ast.parse(source)
    assert CodePaths({"m.py": tree}).values(tree.body[-1].value) == ["a", "b", "a.csv", "b.csv", "c"]


def test_all_uses_of_a_variable_share_its_values() -> None:
    tree = ast.parse("".join(f"path = '{number}'\nopen(path)\n" for number in range(100)))
    with patch.object(CodePaths, "_union", autospec=True, side_effect=CodePaths._union) as unions:
        assert len(CodePaths({"m.py": tree}).certain()) == 100
    assert unions.call_count == 1


def test_a_survey_keeps_only_what_fits() -> None:
    section = Section[object](size_max=10)
    with surveying():
        assert section.get("a", object, 6) is section.get("a", object, 6)
        assert section.get("b", object, 6) is not section.get("b", object, 6)


def test_too_many_modules_are_refused_before_their_analysis(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sending, "FILES_MAX", 2)
    (tmp_path / "app.py").write_text("import flask\napp = flask.Flask(__name__)\n")
    (tmp_path / "a.py").touch()
    (tmp_path / "test_a.py").touch()
    assert "a.py" in plan_deploy("x", tmp_path).files
    (tmp_path / "b.py").touch()
    assert "app.py" in plan_deploy("x", tmp_path / "app.py").files
    with patch.object(sending, "named_files", side_effect=AssertionError), pytest.raises(InvalidArgument):
        plan_deploy("x", tmp_path)
