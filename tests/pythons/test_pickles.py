"""A pickle whose release no worker has, through each command that deploys."""

import pickle

import pytest

from idunno.models.requirements import RELAX
from tests.cluster.harness import Cluster, CommandFailed

MODEL = """import numpy as np
def load(folder): return (folder / "model.pkl").read_bytes()
def predict(model, batch: np.ndarray): return batch[:, 0] * 2
"""


def test_it_serves_only_after_it_has_given_the_expected_outputs(tmp_path):
    (folder := tmp_path / "m").mkdir()
    (folder / "model.py").write_text(MODEL)
    (folder / "model.pkl").write_bytes(pickle.dumps({"_sklearn_version": "0.24.2"}))
    (folder / "requirements.txt").write_text(RELAX)  # without a package, so that it needs no index
    (right := tmp_path / "right.csv").write_text("x,z,prediction\n1,0,2\n4,0,8\n")
    (wrong := tmp_path / "wrong.csv").write_text("x,z,prediction\n1,0,2\n4,0,9\n")
    (file := tmp_path / "cluster.toml").write_text('[models.m]\npath = "m"\nrelax = true\nexpect = "right.csv"\n')
    with Cluster(1) as cluster:
        with pytest.raises(CommandFailed, match=r"0\.24\.2"):
            cluster.command("deploy", "m", str(folder), "--relax")
        with pytest.raises(CommandFailed):
            cluster.command("deploy", "m", str(folder), "--relax", "--expect", str(wrong))
        for _ in range(2):
            cluster.command("apply", str(file), "--yes")
            answer = cluster.json("predict", "m", "[3, 0]")
            assert (answer["version"], answer["outputs"]) == (3, [6])
        assert cluster.json("try", str(folder), "[3, 0]", "--relax", "--expect", str(right))["outputs"] == [6]
