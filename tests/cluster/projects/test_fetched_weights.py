"""`--fetch` without a container, with a mock hub and a real node."""

from __future__ import annotations

import pyarrow as pa
import pytest

import idunno
from idunno.base.errors import PermissionDenied
from idunno.client.fetching import warming
from idunno.sandbox.child.confine import why_any_port
from tests.cluster.harness import Cluster, until
from tests.cluster.users import log_in
from tests.support.samples.hub import Hub

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(bool(why_any_port()), reason=why_any_port())]

MODEL = """
from huggingface_hub import hf_hub_download

def predict(batch: list[str]):
    with open(hf_hub_download("org/m", "weights")) as file:
        return [file.read(3)] * len(batch)
"""


def test_a_rollback_restores_the_old_weights_and_no_worker_asks_the_hub(tmp_path, monkeypatch):
    (project := tmp_path / "project").mkdir()
    (project / "model.py").write_text(MODEL)
    (project / "requirements.txt").write_text("")
    monkeypatch.setattr(warming, "QUIET_S", 0.05)
    monkeypatch.setenv("IDUNNO_HOME", str(tmp_path / "home"))
    with Hub(tmp_path) as hub, Cluster(1) as cluster, idunno.connect(cluster.directory) as client:
        monkeypatch.setenv("HF_ENDPOINT", hub.url)
        could_reach_hub = {"env": {"HF_ENDPOINT": hub.url}, "network": [hub.server_port]}
        for weights in ("old", "new"):
            hub.commit("org/m", {"weights": weights.encode() * 500_000})
            client.deploy("m", project, fetch=True, warm=['["a"]'], **could_reach_hub)
            assert client.predict("m", ["a"]).outputs == [weights]
        assert [method for method, path, _ in hub.requests if "/resolve/" in path].count("GET") == 2
        with pytest.raises(idunno.InvalidArgument, match="repeat its `--warm`"):
            client.deploy("m", project, fetch=True)
        hub.requests.clear()

        client.rollback("m")
        assert client.predict("m", ["a"]).outputs == ["old"]
        rows = pa.table({"text": ["a"]})
        assert client.predictor("m", local=True, sample=rows)(rows)["output"].to_pylist() == ["old"]
        with log_in(cluster, "ada") as ada, pytest.raises(PermissionDenied, match="private"):
            ada.predictor("m", local=True, trust=True)
        assert hub.requests == []

        assert list(cluster.directory.glob("n1/fetched/*"))
        client.undeploy("m")
        until(lambda: not list(cluster.directory.glob("n1/fetched/*")), "the unpacked files are removed")
