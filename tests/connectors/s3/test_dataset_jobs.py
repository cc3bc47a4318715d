"""Dataset jobs on a real cluster: failures at each step of a run, and who can reach what."""

from __future__ import annotations

import itertools
import json
import os
import re
import signal
from contextlib import ExitStack, suppress
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from onnx import parser

from idunno.base.errors import PermissionDenied
from idunno.sandbox.child import confine
from tests.cluster.harness import until
from tests.cluster.users import log_in
from tests.connectors import seaweed
from tests.connectors.s3.lakes import Lake, running
from tests.connectors.s3.proxy import Hold
from tests.support.seeds import cases

pytestmark = pytest.mark.cluster

STEPS = {
    "listing": r"(GET .*prefix=|List\().*/in/",
    "manifest": r"(PUT |Publish\().*_manifest",
    "reading": r"(GET |Fetch\().*/in/.*changing",
    "writing": r"(PUT |Publish\().*changing",
    "deleting": r"(POST |DELETE |Delete\().*gone",
    "success": r"(PUT |Publish\().*_SUCCESS",
}
"""The request to S3, or the operation on a folder, during which the failure happens."""
STORIES = list(itertools.product(("s3", "folder"), STEPS, ("worker", "leader", "client"), ("killed", "frozen")))
USUAL = ("s3", "writing", "worker", "frozen")
SPLIT_ROWS = 50
OTHERS = ("out.txt", "out2/gone.parquet.00000.parquet", "out2/_SUCCESS")

SUM = '<ir_version: 8, opset_import: ["": 17]> sum (double[N] x, double[N] z) => (double[N] y) {y = Add(x, z)}'
CURIOUS = """
import json, os, socket

def works(action):
    try:
        action()
    except OSError:
        return False
    return True

def predict(batch: list[str]):
    source, target, port = json.loads(batch[0])
    reached = {
        "read": works(lambda: open(source).close()),
        "write": works(lambda: open(target, "w").close()),
        "network": works(lambda: socket.create_connection(("127.0.0.1", port), 5).close()),
        "credentials": "AWS_SECRET_ACCESS_KEY" in os.environ,
    }
    return [reached] * len(batch)
"""


@pytest.fixture(scope="module")
def cluster(s3_server, tmp_path_factory):
    with running(3, s3_server, tmp_path_factory.mktemp("lakes")) as started:
        yield started


@pytest.fixture
def admin(cluster):
    with cluster.connect() as client:
        yield client


def prepare(cluster, lake):
    """The next run has parts to keep, replace, add and delete."""
    for name in OTHERS:
        lake.store.put(name, b"mine")
    for name in ("changing", "gone", "same"):
        lake.put(name, range(100))
    with cluster.connect() as client:
        lake.run(client, batch_size=SPLIT_ROWS)
    lake.store.delete("in/gone.parquet")
    lake.put("changing", range(100, 200))
    lake.put("new", range(200, 300))


def victims_of(cluster, who, worker):
    leader = cluster.scheduler()
    three = list(dict.fromkeys([worker, leader, *cluster.names()]))[:3]
    return {"worker": [worker], "leader": [leader], "client": [], "three": three}[who]


def bystanders(lake):
    return {name: version for name, version in lake.versions().items() if not re.match(r"out/(?!same)|in/chan", name)}


def disturb(cluster, lake, step, who, how):
    """A disturbed run, and one more. A victim's last request arrives only after both."""
    proxy, hold = cluster.proxy, Hold(STEPS[step])
    with ExitStack() as stack:
        leader = cluster.scheduler()
        with cluster.connect() as client, ExitStack() as paused:
            if who == "worker":  # so that it is not the leader
                client.pause(leader)
                paused.callback(client.resume, leader)
            proxy.hold = hold
            if lake.kind == "s3":
                proxy.faults = itertools.cycle([None, None, "refuse", None, None, None, "lose"])
            words = ("double", f"{lake.url}in/", "--output", f"{lake.url}out/", "--batch-size", str(SPLIT_ROWS))
            command = stack.enter_context(cluster.start("infer", *words, "--delete"))
            stack.callback(command.kill)
            stack.callback(cluster.heal)
            until(lambda: hold.sender or command.poll() is not None, f"the step {step}", timeout_s=60)
            assert hold.sender, command.communicate()
            (job,) = (info.job for info in client.jobs() if info.finished is None)
        victims = victims_of(cluster, who, hold.sender)
        for pid in [cluster.pid(name) for name in victims] or [command.pid]:
            if how == "frozen":
                cluster.freeze(pid)
            else:
                os.kill(pid, signal.SIGKILL)
        lake.put("changing", range(1000, 1100))
        if lake.kind == "folder":  # each of these costs a task one of its attempts
            proxy.faults = iter([None, "refuse"])
        if hold.sender not in victims:
            hold.released.set()
        with cluster.connect(min(set(cluster.names()) - set(victims))) as client:
            info = client.wait(job, check=False)
            has_succeeded = info.state == "success"
            failed = [file.file for file in client.report(job).failed_files]
            assert failed == ([] if has_succeeded else ["changing.parquet"]), info.reason
            assert ("out/_SUCCESS" in lake.versions()) == has_succeeded
            assert ("out/gone.parquet.00000.parquet" in lake.versions()) != has_succeeded
            lake.run(client, batch_size=SPLIT_ROWS, delete=True)
        cluster.heal()
        assert hold.answered.wait(30)
        _, errors = command.communicate(timeout=60)
        if (who, how) != ("client", "killed"):
            assert (command.returncode == 0) == has_succeeded, errors


def check_story(cluster, kind, step, who, how):
    lake = Lake(cluster, kind)
    prepare(cluster, lake)
    before, first = bystanders(lake), len(cluster.proxy.requests)
    disturb(cluster, lake, step, who, how)
    assert bystanders(lake) == before
    for request in cluster.proxy.requests[first:]:
        assert "/out/" in request.text or not re.match(r"PUT|POST|DELETE|ASK / (Stage|Publish|Delete)", request.text)
    with cluster.connect() as client:
        lake.run(client, output="calm/", batch_size=SPLIT_ROWS)
        left = lake.run(client, dry_run=True)
        client.remove_location(lake.url)
    assert (left.scored, left.deleted) == (0, 0)
    assert lake.contents("out/") | {"_manifest.json": b""} == lake.contents("calm/") | {"_manifest.json": b""}
    assert list(lake.table().y) == [2 * x for x in (*range(1000, 1100), *range(200, 300), *range(100))]


@pytest.mark.skipif(bool(confine.why_not()), reason=confine.why_not())
def test_model_reaches_neither_location_nor_network_and_gets_a_copy(cluster, admin, tmp_path):
    lake = Lake(cluster, "folder")
    source = Path(lake.url.removeprefix("file://"), "in", "a.parquet")
    lake.put("a", [json.dumps([str(source), str(source.with_name("planted")), cluster.server.port])])
    changed_ns = source.stat().st_ctime_ns
    (tmp_path / "curious.py").write_text(CURIOUS)
    admin.deploy("curious", tmp_path / "curious.py")
    lake.run(admin, "curious")
    assert lake.table()[["read", "write", "network", "credentials"]].to_numpy().tolist() == [[False] * 4]
    # A hard link would change this time, and the model could not have read through a symbolic one.
    assert source.stat().st_ctime_ns == changed_ns
    admin.undeploy("curious")


def test_only_needed_columns_are_fetched(cluster, admin, tmp_path):
    lake, rng = Lake(cluster, "s3"), np.random.default_rng(0)
    table = pd.DataFrame(
        {"id": range(4000), "unused": [rng.bytes(4000) for _ in range(4000)], "x": rng.random(4000), "z": 1.0}
    )
    content = table.to_parquet(row_group_size=2000)
    lake.store.put("in/wide.parquet", content)
    (tmp_path / "sum.onnx").write_bytes(parser.parse_model(SUM).SerializeToString())
    admin.deploy("sum", tmp_path / "sum.onnx")
    lake.run(admin, "sum", keep="id", batch_size=2000)
    np.testing.assert_allclose(lake.table().iloc[:, 1], table.x + 1)
    # Not their sum: on a busy machine rows seem slow, so there are more splits, and each fetches.
    sizes = [request.response_bytes for request in cluster.proxy.requests if "/in/wide" in request.text]
    assert 0 < max(sizes) < len(content) / 100
    admin.undeploy("sum")


def test_run_has_the_rights_of_its_owner(cluster, admin):
    lake = Lake(cluster, "s3")
    lake.put("a", [1, 2])
    source, output = f"{lake.url}in/", f"{lake.url}out/"
    with log_in(cluster, "ada") as ada, log_in(cluster, "bob") as bob:
        with pytest.raises(PermissionDenied):
            ada.add_location(lake.url, users="ada")
        with pytest.raises(PermissionDenied, match="no location"):
            lake.start(ada)
        admin.add_location(lake.url, write=output, users="ada")
        with pytest.raises(PermissionDenied, match="may not write"):
            lake.start(ada, output="out2/")
        lake.run(ada)
        admin.add_location(output, users="bob")
        with pytest.raises(PermissionDenied, match="--share-results"):
            ada.infer("double", source, output=output)
        assert ada.infer("double", source, output=output, share_results=True).wait().state == "success"
        job = ada.infer("double", source, output="sdfs:scores/")
        assert job.wait().state == "success"
        for name in ("_SUCCESS", "_manifest.json", "a.parquet.00000.parquet"):
            with pytest.raises(PermissionDenied, match="ada"):
                bob.delete(f"scores/{name}")
            ada.delete(f"scores/{name}")
        with pytest.raises(PermissionDenied):
            bob.report(job)

        lake.put("changing", [3])
        hold = cluster.proxy.hold = Hold(STEPS["reading"])
        job = lake.start(ada, share_results=True)
        until(lambda: hold.sender, "a read")
        admin.add_location(lake.url, write=output)
        cluster.proxy.calm()
        assert job.wait(check=False).state == "failed"
        assert list(lake.table().y) == [2, 4]


@pytest.mark.parametrize("story", cases([USUAL], [story for story in STORIES if story != USUAL]), ids="-".join)
def test_one_more_run_gives_the_undisturbed_output(cluster, story):
    check_story(cluster, *story)


def test_secrets_stay_in_the_environment_of_the_nodes(cluster, admin):
    """It comes after the others, to search the logs of their failures too."""
    lake = Lake(cluster, "s3")
    lake.put("a", [1])
    admin.add_schedule("yearly", "double", f"{lake.url}in/", output=f"{lake.url}out/", cron="@yearly")
    assert admin.wait(admin.run_schedule("yearly").job).state == "success"
    contents = {"export": admin.export().encode(), **lake.contents("out/")}
    assert lake.url.encode() in contents["export"]
    secret = re.compile(f"{seaweed.KEY}|{seaweed.SECRET}".encode())
    assert [name for name, content in contents.items() if secret.search(content)] == []
    for folder, _, names in os.walk(cluster.directory):
        for path in filter(Path.is_file, (Path(folder, name) for name in names)):
            with suppress(FileNotFoundError):  # a task's scratch file
                assert not secret.search(path.read_bytes()), path
    assert seaweed.SECRET not in cluster.environment().values()
    assert "client" not in {request.sender for request in cluster.proxy.requests}


@pytest.mark.lengthy
@pytest.mark.skipif(not os.environ.get("IDUNNO_LONG"), reason="only with IDUNNO_LONG=1")
@pytest.mark.parametrize("kind", ["s3", "folder"])
def test_run_survives_three_of_seven_nodes(s3_server, tmp_path, kind):
    with running(7, s3_server, tmp_path) as seven:
        until(lambda: len(seven.json("status")["voters"]) == 7, "seven voters")
        check_story(seven, kind, "writing", "three", "killed")


def test_paths_of_media_are_read_only_within_locations(cluster, tmp_path):
    lake, other = Lake(cluster, "s3"), Lake(cluster, "folder")
    lake.store.put("in/ä b+%20.png", b"abc")
    cluster.server.store(prefix="private").put("a.png", b"secret")
    good = ["ä b+%20.png", "../notes.txt", f"{lake.url}notes.txt", f"{other.url}notes.txt"]
    bad = ["gone.png", "../in", "../../private/a.png", f"s3://{seaweed.BUCKET}/private/a.png", "s3://other", lake.url]
    lake.put("a", good + bad)
    (tmp_path / "size.py").write_text("def predict(batch: list[bytes]):\n    return list(map(len, batch))\n")
    with cluster.connect() as client:
        client.deploy("size", tmp_path / "size.py")
        lake.run(client, "size", column="x", max_errors=len(bad))
    assert lake.table()["output"].fillna(-1).tolist() == [3, 4, 4, 4] + [-1] * len(bad)
