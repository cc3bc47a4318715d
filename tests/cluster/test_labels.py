"""Labels and requirements as users give them, on two real nodes."""

from __future__ import annotations

import shutil
from pathlib import Path

import numpy as np
import onnxruntime
import pytest

import idunno
from idunno.base.errors import NotReady
from idunno.node.admin.up_and_down import up
from tests.cluster.harness import Cluster, until

pytestmark = pytest.mark.cluster

IRIS = Path(idunno.__file__).parent / "models/examples/iris.onnx"
ROWS = np.random.default_rng(0).uniform(0, 6, (50, 4)).astype("float32")


def test_a_model_follows_its_requirements_from_every_source(tmp_path) -> None:
    model, file = Path(shutil.copy(IRIS, tmp_path)), tmp_path / "cluster.toml"
    model.with_suffix(".toml").write_text('require = ["ssd"]')
    session = onnxruntime.InferenceSession(IRIS)
    expected = session.run(None, {session.get_inputs()[0].name: ROWS})[0].tolist()
    with Cluster(2) as cluster, idunno.connect(cluster.directory / "n1") as client:

        def workers() -> list[str]:
            return [worker.node for worker in client.model("iris").workers]

        up(cluster.directory, labels=["n2:ssd"])
        client.deploy("iris", model)
        assert workers() == ["n2"]
        assert [(row["labels"], row["cpus"] > 0) for row in cluster.members()] == [([], True), (["ssd"], True)]
        assert [row["output_label"] for row in client.predict("iris", ROWS).outputs] == expected

        client.deploy("iris", model, require=[])
        client.export(file, models=tmp_path / "models")
        assert (workers(), client.apply(file)) == (["n1", "n2"], [])
        file.write_text(file.read_text().replace("require = []", "strict = true"))
        assert (len(client.apply(file)), workers(), client.apply(file)) == (1, ["n2"], [])

        up(cluster.directory, labels=["n2:none"])
        until(lambda: not workers(), "n2 loses the model")
        with pytest.raises(NotReady, match="no node fits: it requires the label ssd"):
            client.predict("iris", ROWS)
        assert "no node fits" in cluster.json("models", "iris")["reason"]
        client.rollback("iris")
        assert workers() == ["n1", "n2"]
