# Code of users on real nodes: in the sandbox, with its own packages, and as a training.
from __future__ import annotations

import http.client
import json
import os

import pytest

import idunno
from idunno.sandbox.child import confine
from tests.cluster.harness import Cluster, CommandFailed, until
from tests.support.python_models import write
from tests.support.samples.wheels import wheel

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(bool(confine.why_not()), reason=confine.why_not())]

OBEYS = """
    import os, socket, sys

    def predict(batch: list[dict]):
        return [str(eval(row["do"])) for row in batch]
"""
GREEDY = """
    import os, time
    open(os.environ["HOME"] + "/file", "wb").write(b"x" * 30_000_000)
    time.sleep(60)
    def predict(batch): ...
"""
TRAINS = """
    import os, pathlib, tool
    print("read", open("my data.csv").read(), os.listdir("more"), "at nice", os.nice(0))
    pathlib.Path("out/taught").mkdir(parents=True)
    pathlib.Path("out/taught/model.py").write_text("import steps, tool\\ndef predict(b: list): return [tool.VERSION] * len(b)")
"""


@pytest.fixture(scope="module")
def cluster():
    """n3 has no sandbox, and the others allow a process little."""
    cluster = Cluster(3, real_children=True)
    cluster.configure(sandbox_disk="20 MB")
    cluster.configure("n3", sandbox=False)
    with cluster:
        yield cluster


@pytest.fixture(scope="module")
def ann(cluster):
    """A user who is no admin."""
    place = f"127.0.0.1:{cluster.port}"
    token = cluster.json("token", "new", "--role", "user")["token"]
    cluster.look("login", place, "--token", token, "--name", "ann")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("IDUNNO_HOME", str(cluster.home))
        with idunno.connect(place) as connection:
            until(lambda: connection.status().unconfined, "the poll of n3")
            yield connection


def ask(cluster, model, row):
    connection = http.client.HTTPConnection(cluster.json("members")[0]["http"], timeout=60)
    connection.request("POST", f"/models/{model}", json.dumps(row))
    answer = json.loads(connection.getresponse().read())
    connection.close()
    return answer["outputs"][0] if "outputs" in answer else answer["error"]


def test_a_model_cannot_harm_its_node_and_is_kept_from_one_without_a_sandbox(cluster, ann, tmp_path):
    write(tmp_path, {"obeys.py": OBEYS})
    assert {worker.node for worker in ann.deploy("obeys", tmp_path / "obeys.py").workers} == {"n1", "n2"}
    assert "n3 has no sandbox" in cluster.look("status")
    node, pids = cluster.directory / "n1", [cluster.pid(name) for name in cluster.names()]
    for line in (
        f"open('{node}/node.key').read()",
        f"socket.create_connection(('127.0.0.1', {cluster.port}))",
        f"socket.socket(socket.AF_UNIX).connect('{node}/node.sock')",
        "os.kill(os.getppid(), 9)",
        "os.fork()",
    ):
        assert "PermissionError" in ask(cluster, "obeys", {"do": line})
    told = ask(cluster, "obeys", {"do": "[print('again', n) for n in range(10**9)]"})
    assert "it printed more than 200,000 lines" in told
    assert "last lines" not in told  # they may hold the data of others
    with pytest.raises(idunno.ModelFailed, match=r"exit status 3; last lines: .*for the owner"):
        ann.predict("obeys", [{"do": "print('for the owner') or os._exit(3)"}])
    assert ask(cluster, "obeys", {"do": "1 + 1"}) == "2"

    write(tmp_path, {"greedy.py": GREEDY})
    with pytest.raises(idunno.ModelFailed, match=r"greedy died: it wrote \d+ MB to the disk, and may write 20 MB"):
        ann.deploy("greedy", tmp_path / "greedy.py", workers=1)
    assert ask(cluster, "obeys", {"do": "1 + 1"}) == "2"
    assert [cluster.pid(name) for name in cluster.names()] == pids


SPENDS = """
    SEEN = []

    def predict(batch: list[dict]):
        SEEN.extend(filter(None, batch))
        print(SEEN)
        return [[row["KEY"] * 2.0, len(SEEN)] for row in batch]
"""


def test_a_new_version_is_tried_on_rows_that_it_never_reveals(cluster, ann, tmp_path):
    def deploy(key, **more):
        path = write(tmp_path, {"spends.py": SPENDS.replace("KEY", key)}) / "spends.py"
        return ann.deploy("spends", path, workers=1, told=told.append, **more)

    told = []
    deploy("spend")
    ann.predict("spends", [{"spend": 1, "name": "secret", "age": 30}, {"spend": 2, "name": "secret"}])
    with pytest.raises(idunno.ModelFailed, match=r"version 1 still serves.*fails 2 of 2 .*\(KeyError\)") as refusal:
        deploy("spnd", strict=True)
    found = deploy("age", yes=True).replay
    assert (found.against, found.rows, found.failed, found.errors) == (1, 2, 1, ["KeyError"])
    assert "`idunno rollback spends` goes back to version 1" in told[-1]
    assert "secret" not in f"{told} {refusal.value}"
    assert ann.predict("spends", {"age": 4}).outputs == [[8.0, 1]]  # its process has seen no other row
    ann.undeploy("spends")


def test_two_models_have_different_versions_of_a_package(cluster, ann, tmp_path):
    for name, version in (("old", "1.0"), ("new", "2.0")):
        wheel(tmp_path / name / "wheels", "tool", version)
        code = "import tool\ndef predict(batch: list[dict]): return [tool.VERSION for _ in batch]"
        write(tmp_path / name, {"model.py": code, "requirements.txt": "tool"})
        ann.deploy(name, tmp_path / name, workers=1)
    assert [ask(cluster, name, {}) for name in ("old", "new")] == ["1.0", "2.0"]


def test_a_training_deploys_its_model_with_its_packages(cluster, ann, tmp_path):
    wheel(tmp_path / "wheels", "tool", "3.0")
    write(tmp_path, {"train.py": TRAINS, "needs.txt": "tool", "my data.csv": "1,2", "more/a": "", "taught.py": ""})
    write(tmp_path, {"steps.py": ""})
    lines, scheduler = [], cluster.json("status")["scheduler"]
    cluster.look("pause", scheduler)  # so that another node has to ask it for the deploy
    data = [tmp_path / name for name in ("my data.csv", "more", "taught.py", "steps.py")]
    done = ann.train(
        "taught", tmp_path / "train.py", requirements=tmp_path / "needs.txt", data=data, lines=lines.append
    )
    cluster.look("resume", scheduler)
    assert f"read 1,2 ['a'] at nice {min(19, os.nice(0) + 10)}" in lines
    assert (done.state, done.version, done.owner, done.attempt) == ("success", 1, "ann", 1)
    assert done.node not in ("n3", scheduler)
    assert ask(cluster, "taught", {}) == "3.0"
    ann.undeploy("taught")  # it is hers


def test_co_owners_training_announces_no_new_owner(cluster, ann, tmp_path, caplog):
    write(tmp_path, {"train.py": "open('ours.py', 'w').write('def predict(b): return b')"})
    with idunno.connect(cluster.directory) as admin:
        admin.deploy("ours", "example:echo", workers=1)
        admin.share("ours", user="ann")
    ann.train("ours", tmp_path / "train.py")
    assert "passes to" not in caplog.text
    ann.undeploy("ours")


@pytest.mark.parametrize(
    ("script", "more", "told"),
    [
        ("print('so far'); 1 / 0", [], r"t.py failed: exit status 1; last lines: .*line 1.*ZeroDivisionError"),
        ("open('other.onnx', 'w')", [], "t.py left no model: it wrote other.onnx"),
        ("import time; time.sleep(60)", ["--time-limit", "0.2s"], r"limit of 0\.2 s"),
    ],
)
def test_a_training_that_fails_says_why(cluster, tmp_path, script, more, told):
    write(tmp_path, {"t.py": script})
    with pytest.raises(CommandFailed, match=told):
        cluster.look("train", "never", "--script", str(tmp_path / "t.py"), *more)


def test_a_training_outlives_its_worker_and_the_next_one_waits_for_it(cluster, ann, tmp_path):
    write(tmp_path, {"t.py": "import time; print('began'); time.sleep(600)"})
    first, second = (cluster.json("train", name, "--script", str(tmp_path / "t.py"), "--no-wait") for name in "ab")

    def now(info):
        return next(
            one for one in json.loads(cluster.look("trainings", "--json")) if one["training"] == info["training"]
        )

    worker = until(lambda: now(first)["node"], "a worker")
    with pytest.raises(idunno.PermissionDenied):
        ann.cancel_training(first["training"])
    assert now(second)["state"] == "waiting"
    listed = {row["job"]: row for row in cluster.json("jobs")}
    assert "waits for a machine" in listed[second["training"]]["reason"]
    assert all(row["client"] != "ann" for row in listed.values())
    cluster.kill(worker)
    cluster.start_node(worker)
    until(lambda: now(first)["attempt"] == 2, "the second attempt")
    cluster.look("cancel", first["training"])
    until(lambda: now(second)["state"] == "running", "the next training")
    cluster.look("cancel", second["training"])
    until(lambda: not list(cluster.directory.glob("n*/sandboxes/*/own/work")), "the end of both scripts")
