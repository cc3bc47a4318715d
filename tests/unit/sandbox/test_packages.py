# What a model's environment is lent from the node.
from __future__ import annotations

import sys
from importlib.machinery import PathFinder
from importlib.metadata import DistributionFinder

import pytest

from idunno.sandbox.child.packages import _Lender, has_unusable_pyarrow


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
