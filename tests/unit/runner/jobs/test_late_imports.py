"""A model's load imports what its first table would."""

import subprocess
import sys

import pytest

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
