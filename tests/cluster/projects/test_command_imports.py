"""What the everyday commands import, which is most of their time."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pyarrow as pa
import pytest
from pyarrow import csv, parquet

import idunno
from tests.cluster.harness import Cluster

MODEL = str(Path(idunno.__file__).parent / "models/examples/iris.onnx")
PROGRAM = """
import atexit, sys
from idunno.cli.main import main
atexit.register(lambda: print(*sys.modules))
main()
"""
SLOW = {"pandas", "numpy", "pyarrow", "onnxruntime", "cryptography", "rich", "idunno.cli.root", "idunno.models.kinds"}
TABLES = {"numpy", "pyarrow"}


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster:
        rows = pa.table({name: [1.5, 2.5] for name in "abcd"})
        parquet.write_table(rows, cluster.directory / "rows.parquet")
        csv.write_csv(rows.set_column(0, "a", [["1.5", "bad"]]), cluster.directory / "rows.csv")
        cluster.command("deploy", "iris", MODEL)
        cluster.command("put", str(cluster.directory / "rows.parquet"), "rows/rows.parquet")
        yield cluster


@pytest.mark.parametrize(
    ("line", "needed", "own_modules_max"),
    [
        ("--help", {"idunno.cli.root"}, 120),
        ("status", set(), 272),
        ("models", set(), 285),
        ("infer iris rows.csv --output out.csv --max-errors 1", TABLES, 290),
        ("infer iris rows.parquet --output out.parquet --keep-all", TABLES, 290),
        ("infer iris sdfs:rows/ --output sdfs:out/", set(), 277),
        ("deploy other {model}", {"idunno.models.kinds"}, 467),
    ],
)
def test_a_command_imports_only_what_it_needs(cluster, line, needed, own_modules_max):
    command = [sys.executable, "-c", PROGRAM, *(word.format(model=MODEL) for word in line.split())]
    output = subprocess.check_output(command, cwd=cluster.directory, env=cluster.environment(), text=True, timeout=120)
    modules = output.splitlines()[-1].split()
    assert SLOW.intersection(modules) == needed
    assert sum(name.startswith("idunno.") for name in modules) <= own_modules_max
