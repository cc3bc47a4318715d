"""The guide to web apps, on its example project."""

import os
import shutil
import sys
from pathlib import Path

import joblib
import numpy as np
import pandas as pd
import pytest

from tests.cluster.harness import TOP, Cluster
from tests.models.reader import follow

pytestmark = pytest.mark.cluster
SECTIONS = ("Try it", "Deploy it", "Score a table", "Read its log", "Deploy from Python or a file")


@pytest.mark.lengthy
def test_the_example_project_answers_as_its_own_model(tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(TOP / "examples/churn-api", tmp_path / "churn-api"))
    Path("requirements.txt").write_text("")  # the node's own packages, so that no index is asked
    with Cluster(1) as cluster:
        for name in ("IDUNNO_CLUSTER", "IDUNNO_HOME"):
            monkeypatch.setenv(name, cluster.environment()[name])
        monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
        for section in SECTIONS:
            follow("guides/your-project.md", section, cluster.members()[0]["http"], check=True)
        cluster.look("export", "--models", "../fetched", "../exported.toml")
        cluster.look("apply", "../exported.toml")
        assert [model["version"] for model in cluster.json("models")] == [2], "neither file changes anything"
    risks = joblib.load("models/churn.joblib").predict_proba(pd.read_csv("customers.csv"))[:, 1]
    scored = pd.read_csv("scored.csv")
    np.testing.assert_allclose(scored["risk"], risks, rtol=1e-12)
    assert list(scored["churn"]) == list(risks > 0.2)
