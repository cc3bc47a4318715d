"""Code that a model's process imports stays valid on Python 3.11 (decision 119).

ruff checks the syntax of the files that pyproject.toml gives that target. tests/pythons runs them.
"""

import subprocess
import sys
import tomllib
from functools import cache

import pytest

from idunno.base.version import NODE_PYTHON
from tests.unit.source_files import SANDBOXED, TOP, files_of_a_models_process

pytestmark = pytest.mark.smoke  # the first test parses a quarter of the source files

ROOT = TOP.parent
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())


def expanded(pattern):
    """A pattern of ruff's, as patterns without braces."""
    before, brace, rest = pattern.partition("{")
    choices, _, after = rest.partition("}")
    return [one for choice in choices.split(",") for one in expanded(before + choice + after)] if brace else [pattern]


@cache
def listed_files():
    """By pattern, the source files that have the target 3.11."""
    targets = PROJECT["tool"]["ruff"]["per-file-target-version"]
    patterns = [one for key, target in targets.items() if target == "py311" for one in expanded(key)]
    return {
        pattern: {path for path in ROOT.glob(pattern) if path.suffix == ".py"}
        for pattern in patterns
        if pattern.startswith("idunno/")
    }


def test_a_models_process_imports_only_files_with_the_older_target():
    assert all(any(TOP.glob(pattern)) for pattern in SANDBOXED)
    assert files_of_a_models_process() - set().union(*listed_files().values()) == set()


def test_the_older_target_is_only_for_what_a_models_process_imports():
    assert [pattern for pattern, files in listed_files().items() if not files & files_of_a_models_process()] == []


@pytest.mark.slow
def test_those_files_use_only_the_standard_library_of_the_older_python(tmp_path):
    """Other errors are left to the strict check, which knows the libraries."""
    options = ["--config-file=", "--python-version=3.11", "--no-site-packages", "--follow-imports=skip"]
    command = [sys.executable, "-m", "mypy", *options, "--ignore-missing-imports", f"--cache-dir={tmp_path}"]
    (control := tmp_path / "control.py").write_text("from itertools import batched\n")
    done = subprocess.run(
        [*command, control, *sorted(files_of_a_models_process())], capture_output=True, text=True, cwd=ROOT
    )
    errors = [line for line in done.stdout.splitlines() if "__init_subclass__" not in line]  # of msgspec's classes
    lacking = [line for line in errors if line.endswith(("[attr-defined]", "[call-arg]"))]
    assert ["control.py" in line for line in lacking] == [True], "\n".join([*lacking, done.stderr])


def test_all_files_name_the_same_python_for_nodes():
    assert (ROOT / ".python-version").read_text() == f"{NODE_PYTHON}\n"
    assert PROJECT["project"]["requires-python"] == f">={NODE_PYTHON}"
    assert PROJECT["tool"]["mypy"]["python_version"] == NODE_PYTHON
    assert PROJECT["tool"]["ruff"]["target-version"] == f"py{NODE_PYTHON.replace('.', '')}"
    assert f"python:{NODE_PYTHON}-slim" in (ROOT / "deploy/Containerfile").read_text()
    for page in ("README.md", "docs/getting-started/installation.md"):
        assert f"--python {NODE_PYTHON} " in (ROOT / page).read_text()
