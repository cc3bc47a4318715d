# What a model's environment is lent from the node.
from __future__ import annotations

import sys
import tomllib
from importlib.machinery import PathFinder
from importlib.metadata import DistributionFinder
from pathlib import Path

import pytest

from idunno.models.requirements import NO_DEPS
from idunno.models.requirements.lines import name_of
from idunno.sandbox.child.packages import LENT, _Lender, has_unusable_pyarrow
from idunno.worker.pythons.lent import lent_lines


def test_versions_are_found_after_the_backport_of_importlib_metadata_has_been_imported(monkeypatch):
    monkeypatch.delattr(PathFinder, "find_distributions", raising=False)  # as that package does
    found = _Lender(sys.path, []).find_distributions(DistributionFinder.Context(name="numpy"))
    assert next(found).name == "numpy"


@pytest.mark.parametrize(
    ("packages", "expected"),
    [
        ("numpy-1.26.4", False),
        ("pyarrow-11.0.0 numpy-1.24.4 pandas-1.5.3", False),
        ("pyarrow-14.0.2 numpy-2.1.0", True),
        ("pyarrow-25.0.1 numpy-1.26.4", False),
        ("pyarrow-26.0.0 numpy-1.26.4 pandas-2.3.0", True),
        ("pyarrow-27.0.0 numpy-2.0.0rc1 pandas-2.2.1", True),
        ("pyarrow-27.0.0 pyarrow_hotfix-0.7", False),
    ],
)
def test_a_pyarrow_that_fails_beside_the_environments_numpy_or_pandas_is_recognised(packages, expected):
    assert has_unusable_pyarrow(dict(one.split("-") for one in packages.split())) == expected


def test_what_is_lent_to_another_python_has_the_bounds_of_the_nodes_packages():
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    own = {line.partition(";")[0] for line in (*project["dependencies"], *project["optional-dependencies"]["heic"])}
    lines = {line.partition(";")[0] for line in lent_lines([], may_run_onnx=True)}
    assert lines - own == {NO_DEPS, "typing-extensions"}
    assert {name_of(line) for line in lines} | {"pillow-heif"} >= set(map(name_of, LENT.values()))


@pytest.mark.parametrize(
    ("pins", "pyarrow"),
    [
        ("numpy==2.1.0", ["pyarrow>=22"]),
        ("numpy==1.26.4", ["pyarrow>=22,<26"]),
        ("numpy==1.26.4 pyarrow==26.0.0", ["pyarrow>=22,<26"]),
        ("numpy==1.26.4 pyarrow==15.0.0", []),
    ],
)
def test_a_table_model_is_lent_a_pyarrow_that_works_and_neither_numpy_nor_onnxruntime(pins, pyarrow):
    lines = lent_lines(pins.split(), may_run_onnx=False)
    assert [line for line in lines if name_of(line) in ("numpy", "onnxruntime", "pyarrow")] == pyarrow
