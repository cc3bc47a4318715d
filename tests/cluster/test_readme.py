"""The README's table, dataset and killed leader. tests/deploy runs all its examples."""

from __future__ import annotations

import json
import os
import re
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from tests.cluster.harness import TOP, Cluster
from tests.models.reader import matches, shell
from tests.needs import needs

pytestmark = [pytest.mark.cluster, pytest.mark.smoke, needs("curl")]


def blocks(heading):
    """The code blocks of the section whose heading begins so."""
    section = (TOP / "README.md").read_text().partition(f"### {heading}")[2].partition("\n##")[0]
    return re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)


def follow(cluster, commands):
    """Run commands, check the output that their comments show, and return its lines."""
    commands = commands.replace("~/.idunno/local", str(cluster.directory))
    lines = shell(commands, cluster.members()[0]["http"]).splitlines()
    for shown in re.findall(r"^# (.*)$", commands, re.MULTILINE):
        assert any(matches(shown, line) for line in lines), lines
    return lines


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three nodes, which `idunno` in a shell finds."""
    with Cluster(3) as cluster, pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path_factory.mktemp("readme"))
        for name in ("IDUNNO_CLUSTER", "IDUNNO_HOME"):
            patch.setenv(name, cluster.environment()[name])
        patch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
        yield cluster


@pytest.fixture(scope="module", autouse=True)
def first_example(cluster):
    """The row of its HTTP request, and the response. The later examples need its model."""
    training, commands = blocks("Deploy your project")[0], blocks("Score a table")[0]
    exec(training, {})
    Path("churn.requirements.txt").touch()  # the node's own packages, so that no index is asked
    return json.loads(re.search(r"-d '(.*)'", commands)[1]), json.loads(follow(cluster, commands)[-1])


def assert_as_lightgbm(outputs, rows):
    import lightgbm

    np.testing.assert_allclose(outputs, lightgbm.Booster(model_file="churn.txt").predict(rows), rtol=1e-9)


def assert_scored(scored):
    table = pd.read_parquet("customers.parquet")
    assert scored["id"].equals(table["id"])
    assert_as_lightgbm(scored["output"][::100], table.drop(columns="id")[::100])


def test_a_table_and_a_request_are_scored_as_by_lightgbm(first_example):
    row, response = first_example
    assert_scored(pd.read_parquet("scored.parquet"))
    assert_as_lightgbm(response["outputs"], pd.DataFrame([row]))


def test_a_schedule_scores_only_the_new_file(cluster):
    (commands,) = blocks("Score a dataset")
    follow(cluster, commands + "idunno get scores/day=2/customers.parquet.00000.parquet part")
    assert_scored(pd.read_parquet("part"))


def test_a_job_survives_a_killed_leader(cluster):
    commands, _ = blocks("Kill the leader")
    follow(cluster, commands.replace("--batch-size 250 ", "--batch-size 2500 "))  # a script is quicker than a reader
    assert len(cluster.living()) == 2
    assert_scored(pd.read_csv("again.csv"))
