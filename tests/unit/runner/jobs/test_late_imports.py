"""A model's load imports what its first table would."""

import subprocess
import sys
from unittest.mock import Mock

import pytest

from idunno.runner.jobs.late_imports import import_for_tables

PROGRAM = """
import sys, {}
from idunno.runner.jobs.late_imports import import_for_tables
import_for_tables(takes_frame=True)
print("pyarrow.parquet" in sys.modules)
"""


@pytest.mark.slow
@pytest.mark.parametrize(("imported", "expected"), [("numpy", "False"), ("pandas, sklearn.compose", "True")])
def test_only_a_model_with_the_table_libraries_imports_more(imported, expected):
    assert subprocess.check_output([sys.executable, "-c", PROGRAM.format(imported)], text=True).strip() == expected


def test_libraries_that_do_not_fit_each_other_fail_no_load(monkeypatch):
    from_native = Mock(side_effect=ValueError("this pandas is too old"))
    monkeypatch.delitem(sys.modules, "pyarrow", raising=False)
    monkeypatch.setitem(sys.modules, "pandas", Mock())
    monkeypatch.setitem(sys.modules, "narwhals.stable.v2", Mock(from_native=from_native))
    import_for_tables(takes_frame=True)
    assert from_native.called
