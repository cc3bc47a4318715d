# Applications, trials and the file that declares them, on two real nodes.
from __future__ import annotations

import errno
import http.client
import json
from collections import Counter
from unittest.mock import patch

import pytest

from tests.cluster.harness import Cluster, CommandFailed, until
from tests.support.python_models import write

pytestmark = pytest.mark.cluster

FILES = {
    "double.py": "def predict(batch):\n    return batch * 2",
    "total.py": "def predict(batch):\n    return batch.sum(axis=1).astype(int)",
    "next/total.py": "def predict(batch):\n    return abs(batch).sum(axis=1).astype(int)",
    "cluster.toml": """
        [models.double]
        path = "double.py"
        workers = 1
        [models.total]
        path = "total.py"
        workers = 1
        [applications.both]
        stages = ["double", "total"]
    """,
}


def test_a_file_makes_a_pipeline_and_a_canary_is_compared_promoted_and_kept(tmp_path) -> None:
    (tmp_path / "next").mkdir()
    write(tmp_path, FILES)
    file = tmp_path / "cluster.toml"
    with Cluster(2) as cluster:

        def run(*words):
            return json.loads(cluster.look(*map(str, words), "--json"))

        def changes(*words):
            return [f"{one['action']} {one['name']}" for one in run("apply", *words)["changes"]]

        def ask(name, row, count=1):
            """So often at each node."""
            answers = []
            for member in cluster.members():
                connection = http.client.HTTPConnection(member["http"], timeout=60)
                for _ in range(count):
                    connection.request("POST", f"/models/{name}", json.dumps(row))
                    answers.append(json.loads(connection.getresponse().read()))
                connection.close()
            return answers

        def answers(name, row, count):
            return Counter(one["outputs"][0] for one in ask(name, row, count))

        assert changes(file) == ["add double", "add total", "add both"]
        assert changes(file) == []
        (example := tmp_path / "example.toml").write_text('[models.iris]\npath = "example:iris"')
        assert changes(example, "--dry-run") == ["add iris"]
        assert run("predict", "both", "[[1, 2], [3, 4]]")["outputs"] == [6, 14]
        assert [one["variants"] for one in ask("both", [1, 2])] == [["double@1", "total@1"]] * 2
        assert "stage 1 (double) of application both" in ask("both", ["one", "two"])[0]["error"]

        run("deploy", "total", tmp_path / "next" / "total.py", "--canary", "10", "--workers", "1")
        assert answers("total", [1, -2], 50) == {-1: 90, 3: 10}
        assert answers("both", [1, 2], 10) == {6: 20}

        def compared():
            canary = run("app", "show", "total")["figures"]["variants"][1]
            return canary if canary["compared"] == canary["answered"] else None

        canary = until(compared, "the comparison")
        assert (canary["answered"], canary["different"]) == (12, 10)
        assert "deviating" in cluster.look("app", "show", "total")
        run("export", tmp_path / "all.toml", "--models", tmp_path / "fetched")
        before = file.read_text()
        with patch("os.fsync", side_effect=OSError(errno.ENOSPC, "full")), pytest.raises(CommandFailed, match="full"):
            cluster.look("export", str(file))
        assert file.read_text() == before
        assert changes(tmp_path / "all.toml", "--prune") == []

        assert run("promote", "total")["version"] == 2
        run("app", "set", "old", "total@1+total")
        assert run("predict", "old", "[1, -2]")["outputs"] == [{"total@1": -1, "total": 3}]
        assert [one["outputs"] for one in ask("old", [1, -2])] == [[{"total@1": -1, "total": 3}]] * 2
        with pytest.raises(CommandFailed, match="application old names version 1"):
            run("undeploy", "total", "--yes")
        assert list(run("export", tmp_path / "all.toml", "--models", tmp_path / "fetched")["applications"]) == ["both"]
        assert "# [applications.old]" in (tmp_path / "all.toml").read_text()
        file.write_text('[applications.new]\nstages = ["total@9"]')
        with pytest.raises(CommandFailed, match="has no version 9"):
            changes(file, "--dry-run")

        file.write_text('[models.total]\nweight = 2\n[applications.both]\nstages = ["total"]')
        with pytest.raises(CommandFailed, match="--yes"):
            changes(file, "--prune")
        assert changes(file, "--prune", "--yes") == ["change total", "change both", "remove old", "remove double"]
        assert [(one["model"], one["version"], one["weight"]) for one in run("models")] == [("total", 2, 2.0)]
        assert [one["name"] for one in run("app", "ls")] == ["both"]
