"""The README's first example as it is written. tests/deploy runs all, with a package index."""

from __future__ import annotations

import json
import os
import re
import sys
from pathlib import Path

import numpy as np

from tests.cluster.harness import TOP, Cluster
from tests.models.reader import matches, shell


def test_a_table_is_scored_as_scikit_learn_scores_it(tmp_path, monkeypatch):
    import joblib
    import pandas as pd

    section = (TOP / "README.md").read_text().partition("### Score a table")[2].partition("\n### ")[0]
    training, commands = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)
    monkeypatch.chdir(tmp_path)
    exec(training, {})
    Path("churn.requirements.txt").touch()  # the node's own packages, so that no index is asked
    with Cluster(1) as cluster:
        for name, value in cluster.environment().items():
            monkeypatch.setenv(name, value)
        monkeypatch.setenv("PATH", os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]))
        lines = shell(commands, cluster.json("members")[0]["http"]).splitlines()
    for shown in re.findall(r"^# (.*)$", commands, re.MULTILINE):
        assert any(matches(shown, line) for line in lines), lines

    model, table, scored = joblib.load("churn.joblib"), pd.read_csv("customers.csv"), pd.read_csv("scored.csv")
    expected = model.predict_proba(table.drop(columns="id"))
    assert scored["id"].equals(table["id"])
    assert scored["label"].tolist() == expected.argmax(axis=1).tolist()
    np.testing.assert_allclose(scored[["probability_0", "probability_1"]], expected, rtol=1e-9)
    row = pd.DataFrame([json.loads(re.search(r"-d '(.*)'", commands)[1])])
    (output,) = json.loads(lines[-1])["outputs"]
    np.testing.assert_allclose(output["probabilities"], model.predict_proba(row)[0], rtol=1e-9)
