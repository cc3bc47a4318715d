"""The README's main benchmarks, at a tiny size and without a package index.

Each compares its own outputs with its peer's or the expected ones. No test looks at a speed.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys

import pytest

from tests.cluster.harness import TOP, free_ports
from tests.needs import needs

pytestmark = [pytest.mark.cluster, pytest.mark.lengthy]
needs_wrk = needs("wrk")
TIMEOUT_S = 400


def bench(words: str) -> str:
    """The output of a benchmark, which must succeed."""
    command = [sys.executable, "-m", "bench", *words.split(), "--port", str(free_ports(12))]
    variables = os.environ | {"PIP_NO_INDEX": "1"}
    del variables["PYTEST_CURRENT_TEST"]  # or the harness would fork its nodes, which it does only for tests
    with subprocess.Popen(command, cwd=TOP, env=variables, stdout=subprocess.PIPE, text=True) as process:
        try:
            output, _ = process.communicate(timeout=TIMEOUT_S)
        finally:
            process.send_signal(signal.SIGINT)  # unlike a kill, this lets it stop its nodes
    assert process.returncode == 0, output
    return output


@needs_wrk
def test_tables_online():
    output = bench("tables online xgb --rounds 1 --no-install")
    assert re.findall(r"\| xgb \| (\d+) \|", output) == ["1", "16"]


def test_tables_jobs():
    output = bench("tables jobs --models xgb --rows 1000 --runs 1 --no-install")
    assert re.findall(r"xgb +(\w+) +\d", output) == ["parquet", "csv"]


@needs_wrk
def test_tables_everyday():
    output = bench("tables everyday --models own-step --cases job online-16 web --rows 300 --rounds 1 --no-install")
    assert set(re.findall(r"(.+): median \d", output)) >= {"job", "online-16", "web"}


@needs_wrk
def test_apps_projects():
    assert re.search(r"geometric mean \d", bench("apps projects --rounds 1 --seconds 1 --warm-up 1"))


def test_cluster_large():
    assert re.search(r"\d of linear", bench("cluster large --nodes 3 --rounds 1 --seconds 1"))
