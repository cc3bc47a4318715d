"""A version with an example serves only after its check, and the rows stay off the nodes."""

from __future__ import annotations

import asyncio
import os
import sys

import pandas as pd
import pytest
from sklearn.linear_model import Ridge
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer

import idunno
from idunno.client.connection.base import new_request
from idunno.client.serving.model_files import put_model
from idunno.models.examples import example_or_path
from idunno.models.kinds import find_model
from idunno.scheduler.api.calls import DEPLOY, LOAD, DeployModel, LoadModel
from idunno.scheduler.api.example_check import CHECK_EXAMPLE, ExampleStep
from tests.cluster.harness import Cluster, files_with, until
from tests.cluster.terminal import Terminals
from tests.cluster.users import log_in
from tests.support.python_models import write

pytestmark = pytest.mark.cluster

ROW = [5.1, 3.5, 1.4, 0.2]


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3) as cluster:
        yield cluster


async def test_the_example_is_stored_nowhere_whether_it_passes_or_fails(cluster):
    def pipeline(only_in):
        def lengths(table):
            sys.stderr.write(f"{table}\n")
            if only_in not in (None, os.getpid()):
                raise ValueError(table["name"].iloc[0])
            return table["name"].str.len().to_frame()

        return make_pipeline(FunctionTransformer(lengths), Ridge()).fit(rows, [1, 2])

    rows = pd.DataFrame({"name": ["QZMARKER", "QZMARKER2"], "group": pd.Categorical(["QZMARKER", "b"])})
    async with await idunno.connect_async(cluster.directory) as client:
        await client.deploy("names", "example:iris", workers=1)
        await client.track("names", "regression")
        await client.deploy("names", pipeline(None), example=rows, workers=1)
        with pytest.raises(idunno.ModelFailed, match=r"version 3 is refused.*row 0.*QZMARKER.*lengths"):
            await client.deploy("names", pipeline(os.getpid()), example=rows, workers=1, canary=50)
        info = await client.model("names")
        assert (info.version, info.state) == (2, "deployed")
        assert "QZMARKER" not in f"{info} {await client.explain('names')} {await client.drift('names')}"
        assert (await client.deploy("names", "example:iris", workers=1)).replay.rows == 0
    await asyncio.to_thread(cluster.down)  # which writes what was only in memory
    files = [path for path in cluster.directory.rglob("*") if path.is_file()]
    assert any(b"lengths" in path.read_bytes() for path in files)
    assert [path for path in files if b"QZMARKER" in path.read_bytes() or "environments" in path.parts] == []
    await asyncio.to_thread(cluster.up)


LENGTHS = """
import os

def predict(batch: list[str]):
    print(batch, flush=True)
    if any(text.endswith("crash") for text in batch):
        os._exit(3)
    return [len(text) for text in batch]
"""


def test_only_a_version_with_the_expected_outputs_serves_and_its_rows_are_stored_nowhere(cluster, tmp_path):
    def deploy(text, length, **options):
        write(
            tmp_path,
            {"model.py": LENGTHS, "model.toml": "batch = false", "rows.csv": f"text,output\n{text},{length}\n"},
        )
        return client.deploy("lengths", tmp_path, expect=tmp_path / "rows.csv", workers=1, told=told.append, **options)

    told = []
    with idunno.connect(cluster.directory) as client:
        with pytest.raises(idunno.ModelFailed, match=r"QYMARKER.*8 instead of 9"):
            deploy("QYMARKER", 9)
        assert any("one row at a time" in line for line in told)  # a notice of the load
        with pytest.raises((idunno.NotReady, idunno.ModelFailed)):
            client.predict("lengths", ["a"])
        assert deploy("QYMARKER" * 600_000, 4_800_000).version == 2
        for options in ({}, {"canary": 99}, {"shadow": True}):
            with pytest.raises(idunno.ModelFailed, match="QYMARKER"):
                deploy("QYMARKER crash" if options else "QYMARKER", 9, **options)
            assert client.predict("lengths", ["a"]).version == 2
        assert deploy("QYMARKER", 8).replay.rows == 3
    assert files_with("QYMARKER", cluster.directory) == []


def test_a_version_that_fails_recent_rows_takes_over_only_with_consent(cluster, tmp_path):
    def serving_after(*words, keys="", status=0):
        with terminals.start(["deploy", "asked", *words, "--workers", "1"], 80) as process:
            if keys:
                process.expect(r"(?s)fails (\d+) of \1 recent row.*\[y/N\]")
                assert client.predict("asked", {"a": 7}).outputs == [7]
                process.type(keys)
            assert process.wait() == status, process.screen
        return client.model("asked").version

    write(tmp_path, {f"{key}.py": f"def predict(batch: list): return [row['{key}'] for row in batch]" for key in "ab"})
    with idunno.connect(cluster.directory) as client, Terminals(tmp_path, cluster.environment()) as terminals:
        assert serving_after("a.py") == 1
        client.predict("asked", {"a": 7})
        assert serving_after("b.py", keys="\r", status=1) == 1
        assert serving_after("b.py", "--canary", "99", keys="\x03", status=130) == 1
        assert serving_after("b.py", keys="y\r") == 5
        client.predict("asked", {"b": 7})
        assert serving_after("a.py", "--yes") == 6
        client.predict("asked", {"a": 7})
        assert cluster.run("deploy", "asked", str(tmp_path / "b.py")).returncode == 1
        (tmp_path / "c.toml").write_text('[models.asked]\npath = "b.py"\nworkers = 1')
        (tmp_path / "t.py").write_text("open('asked.py', 'w').write(open('b.py').read())")
        for attempt in (
            lambda: client.deploy("asked", tmp_path / "b.py", workers=1),
            lambda: client.apply(tmp_path / "c.toml"),
            lambda: client.train("asked", tmp_path / "t.py", data=tmp_path / "b.py"),
        ):
            with pytest.raises(idunno.ModelFailed, match="--yes"):
                attempt()
        assert client.deploy("asked", tmp_path / "b.py", workers=1, shadow=True).replay.failed
        for attempt in (lambda: client.promote("asked"), lambda: client.set_rule("asked", "errors=1%")):
            with pytest.raises(idunno.Conflict, match="--yes"):
                attempt()
        assert client.model("asked").version == 6
        client.promote("asked", yes=True)
        assert client.predict("asked", {"b": 7}).outputs == [7]


def call(client, method, request):
    return client._thread.run(client._original._call(method, request))


def deploy_without_checking(client, name="held", **options):
    async def put():
        found = find_model(example_or_path("example:iris"))
        return await put_model(client._original, name, new_request(), found, client._original._deadline(), None)

    files = client._thread.run(put())
    request = DeployModel(model=name, runtime="onnx", files=files, request=new_request(), has_example=True, **options)
    return waiting_worker(client, name, call(client, DEPLOY, request).version)


def waiting_worker(client, name, version):
    return until(lambda: call(client, CHECK_EXAMPLE, ExampleStep(name, version)).node or None, "a worker that waits")


def test_a_refused_version_is_neither_loaded_nor_exported(cluster, tmp_path):
    with idunno.connect(cluster.directory) as client:
        call(client, CHECK_EXAMPLE, ExampleStep("refused", 1, deploy_without_checking(client, "refused"), passed=False))
        until(lambda: client.model("refused").state == "failed" or None, "the refusal")
        with pytest.raises(idunno.Conflict, match="deploy the object again"):
            call(client, LOAD, LoadModel(model="refused", loaded=True, request=new_request()))
        text = client.export(tmp_path / "cluster.toml", models=tmp_path / "models")
        assert "[models.refused]" not in text
        assert "# model refused: it has not passed" in text


def test_no_traffic_before_the_verdict_also_under_a_new_leader(cluster):
    with idunno.connect(cluster.directory) as client, idunno.connect(cluster.directory, timeout_s=0.5) as hasty:
        node = deploy_without_checking(client)
        for send in (hasty.predict, hasty.infer):
            with pytest.raises((idunno.NotReady, idunno.DeadlineExceeded)):
                send("held", [ROW])
        verdict = ExampleStep("held", 1, node, passed=True)
        with log_in(cluster, "bob") as bob, pytest.raises(idunno.PermissionDenied):
            call(bob, CHECK_EXAMPLE, verdict)
        call(client, CHECK_EXAMPLE, verdict)
        until(lambda: client.model("held").state == "deployed" or None, "version 1")

        deploy_without_checking(client, trial=99)
        assert {client.predict("held", ROW).version for _ in range(5)} == {1}
        client.set_application("pinned", ["held@2"])
        with pytest.raises((idunno.NotReady, idunno.DeadlineExceeded)):
            hasty.predict("pinned", ROW)

        deploy_without_checking(client)
        cluster.kill(cluster.scheduler())
        assert "output" in next(client.infer("held", [ROW]).results())
        assert client.predict("held", ROW).version == 1

        def accept():
            if node := call(client, CHECK_EXAMPLE, ExampleStep("held", 3)).node:
                call(client, CHECK_EXAMPLE, ExampleStep("held", 3, node, passed=True))
            return client.model("held").version == 3 or None

        until(accept, "version 3")
