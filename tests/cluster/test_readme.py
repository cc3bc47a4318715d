"""The README's table and dataset as they are written. tests/deploy runs all its examples."""

from __future__ import annotations

import json
import os
import re
import sys
from pathlib import Path

import numpy as np

from tests.cluster.harness import TOP, Cluster
from tests.models.reader import matches, shell


def test_a_table_and_a_dataset_are_scored_as_lightgbm_scores_them(tmp_path, monkeypatch):
    import lightgbm
    import pandas as pd

    section = (TOP / "README.md").read_text().partition("### Score a table")[2].partition("\n### Serve")[0]
    training, commands, _, nightly = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)
    monkeypatch.chdir(tmp_path)
    exec(training, {})
    Path("churn.requirements.txt").touch()  # the node's own packages, so that no index is asked
    with Cluster(1) as cluster:
        for name, value in cluster.environment().items():
            monkeypatch.setenv(name, value)
        monkeypatch.setenv("PATH", os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]))
        address = cluster.json("members")[0]["http"]
        lines = shell(commands, address).splitlines()
        (output,) = json.loads(lines[-1])["outputs"]
        lines += shell(nightly + "idunno get scores/day=2/customers.parquet.00000.parquet part", address).splitlines()
    for shown in re.findall(r"^# (.*)$", commands + nightly, re.MULTILINE):
        assert any(matches(shown, line) for line in lines), lines

    model, table = lightgbm.Booster(model_file="churn.txt"), pd.read_parquet("customers.parquet")
    for scored in map(pd.read_parquet, ("scored.parquet", "part")):
        assert scored["id"].equals(table["id"])
        np.testing.assert_allclose(scored["output"][::100], model.predict(table.drop(columns="id")[::100]), rtol=1e-9)
    row = pd.DataFrame([json.loads(re.search(r"-d '(.*)'", commands)[1])])
    np.testing.assert_allclose(output, model.predict(row)[0], rtol=1e-9)
