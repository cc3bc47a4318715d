# What a model's environment is lent from the node.
from __future__ import annotations

import sys
from importlib.machinery import PathFinder
from importlib.metadata import DistributionFinder

from idunno.sandbox.child.packages import _Lender


def test_versions_are_found_after_the_backport_of_importlib_metadata_has_been_imported(monkeypatch):
    monkeypatch.delattr(PathFinder, "find_distributions", raising=False)  # as that package does
    found = _Lender(sys.path).find_distributions(DistributionFinder.Context(name="numpy"))
    assert next(found).name == "numpy"
