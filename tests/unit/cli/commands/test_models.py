# `idunno deploy`, `rollback`, `models` and the requests about how models are served.
from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from idunno.scheduler.api.calls import ModelWorker, Turns
from tests.support import fake_cluster
from tests.support.fake_cluster import model
from tests.unit.cli.support import Terminal


def test_deploy_shows_each_worker_and_ends_with_the_ready_ones(idunno: Terminal, tmp_path: Path) -> None:
    (tmp_path / "m.onnx").write_bytes(b"model")
    idunno.fake.world.model_story = [model("digits")]
    outcome = idunno.ok("deploy", "digits", str(tmp_path / "m.onnx"), "--json", "--weight", "2", "--workers", "9")
    assert list(outcome.json) == ["model", "version", "state", "workers", "seconds", "replay", "source"]
    assert (outcome.json["state"], outcome.json["workers"]) == ("deployed", ["n1", "n2"])
    few = "9 workers were requested, but only 2 nodes can hold digits now"
    assert outcome.err.splitlines() == ["n1: assigned", "n1: ready", "n2: ready", few]
    assert idunno("deploy", "m", "m.onnx", "--workers", "3", "--max-workers", "2").status == 2


@pytest.mark.slow
def test_a_deployment_that_stands_still_says_what_for(idunno: Terminal, tmp_path: Path) -> None:
    (tmp_path / "m.onnx").write_bytes(b"model")
    waits = model("digits", "undeployed", reason="waiting for n2 to set it up")
    idunno.fake.world.model_story = [waits, waits, waits, model("digits")]
    told = idunno.ok("deploy", "digits", str(tmp_path / "m.onnx")).err.splitlines()
    assert [line for line in told if "waiting" in line] == ["no progress: waiting for n2 to set it up"]


@pytest.mark.slow
def test_a_worker_that_sets_the_version_up_is_no_stall(idunno: Terminal, tmp_path: Path) -> None:
    (tmp_path / "m.onnx").write_bytes(b"model")
    loads = model("digits", "undeployed", reason="waiting for n2 to set it up", loading=True)
    idunno.fake.world.model_story = [loads, loads, loads, model("digits")]
    assert loads.reason not in idunno.ok("deploy", "digits", str(tmp_path / "m.onnx")).err


def test_a_deployment_that_failed_says_its_reason_once(idunno: Terminal, tmp_path: Path) -> None:
    (tmp_path / "m.onnx").write_bytes(b"garbage")
    failed = [ModelWorker(node, "failed", "no protobuf") for node in ("n1", "n2")]
    reason = "no worker could set it up: n1, n2: no protobuf"
    idunno.fake.world.model_story = [model("digits", "failed", workers=failed, reason=reason)]
    outcome = idunno("deploy", "digits", str(tmp_path / "m.onnx"))
    assert outcome.err.count("no protobuf") == 1
    assert outcome.error == f"error: digits version 1 failed: {reason}; correct that and deploy it again"


def test_a_model_file_that_is_not_there_is_named(idunno: Terminal, tmp_path: Path) -> None:
    outcome = idunno("deploy", "digits", str(tmp_path / "gone"))
    assert outcome.status == 1
    assert outcome.error.startswith(f"error: {tmp_path}/gone: No such file or directory; check the path")


def test_a_rollback_says_which_version_serves(idunno: Terminal) -> None:
    idunno.fake.world.models["digits"] = model("digits", version=5)
    assert idunno.ok("rollback", "digits").out == "digits version 4 is deployed on n1, n2\n"
    document = idunno.ok("rollback", "digits", "--to", "2", "--json").json
    assert list(document) == ["model", "version", "state", "workers", "seconds"]
    assert document["version"] == 2
    assert "version 2 is not kept" in idunno("rollback", "digits", "--to", "2").error
    assert idunno("rollback", "digits", "--to", "0").status == 2


@pytest.mark.parametrize(("load_s", "fair_window_s"), [(1.8, 60.0), (8.0, 240.0)])
def test_rates_says_when_models_take_turns_and_when_they_load_too_slowly(idunno, load_s, fair_window_s):
    idunno.fake.world.turns = Turns(["digits", "words"], load_s, fair_window_s)
    text = idunno.ok("rates").out
    assert "digits, words take turns" in text
    assert (f"only over {fair_window_s:.0f} s" in text) == (fair_window_s > 60)
    assert idunno.ok("rates", "--json").json["turns"]["fair_window_s"] == fair_window_s


def test_models_and_the_operators_requests(idunno: Terminal) -> None:
    idunno.fake.world.models["digits"] = model("digits")
    (row,) = idunno.ok("models", "--json").json
    assert list(row)[:7] == ["model", "version", "state", "workers", "batch_size", "weight", "runtime"]
    assert row["workers"] == ["n1", "n2"]
    assert idunno.ok("rates", "--json").json == {
        "models": [{"model": "digits", "rate": 12.5, "queries_done": 100, "workers": 2, "waiting": 7}],
        "spread": 0.1,
        "window_s": 10.0,
        "turns": None,
    }
    times = idunno.ok("times", "digits", "--json").json
    assert {"count", "mean", "std", "median", "p90", "p95", "p99"} <= set(times)
    assert idunno.ok("assignments", "--json").json[0]["task"] == "j/0"
    explained = idunno.ok("explain", "digits", "--json").json
    assert (explained["waits_for"], len(explained["decisions"])) == ("a free worker", 1)
    assert idunno.ok("batch-size", "digits", "64", "--json").json["model"] == "digits"
    assert idunno.fake.world.asked("model.batch-size")[0].batch_size == 64
    assert idunno("undeploy", "digits").status == 2
    assert idunno.ok("undeploy", "digits", "--yes", "--json").json["model"] == "digits"
    for command in (["models"], ["rates"], ["times", "digits"], ["assignments"], ["explain", "digits"]):
        assert "digits" in idunno.ok(*command).out


def test_a_model_that_is_being_loaded_is_shown_as_loading(idunno: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    idunno.fake.world.models["digits"] = model("digits", "undeployed", loading=True)
    status = msgspec.structs.replace(fake_cluster.STATUS, models={"undeployed": 1}, models_loading=1)
    monkeypatch.setattr(fake_cluster, "STATUS", status)
    for command in (["models"], ["models", "digits"], ["top"], ["status"]):
        outcome = idunno(*command)
        assert "loading" in outcome.out + outcome.err, command
        assert "undeployed" not in outcome.out + outcome.err, command
    (row,) = idunno.ok("models", "--json").json
    assert (row["state"], row["loading"]) == ("undeployed", True)
    assert idunno.ok("status", "--json").json["models"] == {"undeployed": 1}


def test_a_suggested_command_keeps_the_other_options(idunno, tmp_path):
    (tmp_path / "model.py").write_text("def predict(batch): return batch")
    (tmp_path / "app.py").write_text("import flask\napp = flask.Flask(__name__)\n@app.get('/')\ndef home(): ...")
    command = ("deploy", "shop", str(tmp_path), "--dry-run")
    out = idunno.ok(*command, "--canary", "10", "--strict", "--expect", "a b.csv", "--cluster", "prod").out
    assert "--cluster prod --canary 10 --strict --expect 'a b.csv' --web app:app" in out
    assert "--canary" not in idunno.ok(*command).out
