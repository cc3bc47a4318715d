"""`python -m bench` lists, describes and can import every benchmark."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from bench.__main__ import FOLDER, benchmarks, main, subjects
from bench.apps.secondaries.clients import Answer, from_replaced, given_twice, stale

BENCHMARKS = [(subject, name) for subject in subjects() for name in benchmarks(subject)]
IMPORT_ALL = """
import importlib, sys
from unittest.mock import MagicMock

# The extra `test` lacks these.
for library in ("pyspark", "pyspark.ml", "pyspark.sql", "torch", "transformers"):
    sys.modules[library] = MagicMock(Tensor=MagicMock)  # SciPy needs a class there
for module in sys.argv[1:]:
    importlib.import_module(module)
print("imported")
"""


def test_every_file_belongs_to_a_listed_benchmark(capsys):
    main([])
    listed = {
        (block.partition(":")[0], name)
        for block in capsys.readouterr().out.split("\n\n")
        for name in re.findall(r"(?m)^  (\w+)", block)
    }
    files = [path.relative_to(FOLDER).with_suffix("").parts for path in FOLDER.rglob("*.py")]
    found = {
        parts[:2] for parts in files if parts[0] not in ("__main__", "peers", "support") and parts[-1] != "__init__"
    }
    assert listed == found


@pytest.mark.parametrize(("subject", "name"), BENCHMARKS)
def test_the_help_has_a_summary_of_one_line_and_the_command(capsys, subject, name):
    main([subject, name, "--help"])
    summary, _, rest = capsys.readouterr().out.partition("\n\n")
    assert "\n" not in summary
    assert f"python -m bench {subject} {name}" in rest


@pytest.mark.parametrize(("words", "choice"), [(["table"], "tables"), (["tables", "daily"], "everyday")])
def test_an_unknown_name_is_refused_with_the_choices(words, choice):
    with pytest.raises(SystemExit, match=choice):
        main(words)


@pytest.mark.lengthy
@pytest.mark.slow
def test_every_benchmark_imports():
    """In another process, because some set variables or limits as they are imported."""
    paths = [benchmarks(subject)[name].relative_to(FOLDER.parent) for subject, name in BENCHMARKS]
    modules = [".".join(path.with_suffix("").parts) for path in paths]
    command = [sys.executable, "-c", IMPORT_ALL, *modules]
    done = subprocess.run(command, cwd=FOLDER.parent, capture_output=True, text=True, timeout=300)
    assert (done.returncode, done.stdout) == (0, "imported\n"), done.stderr


@pytest.mark.parametrize(
    ("later", "faults"),
    [
        (Answer(5, 6, "new", 3, "c"), (0, 0, 0)),
        (Answer(2.5, 9, "old", 1, ""), (0, 0, 0)),  # it was sent before the new process had answered
        (Answer(5, 6, "new", 2, "c"), (1, 0, 0)),
        (Answer(5, 6, "new", 1, ""), (0, 1, 0)),
        (Answer(5, 6, "old", 2, ""), (0, 0, 1)),
    ],
)
def test_the_benchmark_of_secondaries_notices_two_writers_and_stale_answers(later, faults):
    answers = [Answer(0, 1, "old", 1, "a"), Answer(2, 3, "new", 2, "b"), later]
    assert (given_twice(answers), stale(answers), from_replaced(answers)) == faults
