"""A model's log, and `idunno try`."""

import os
import shlex

import pytest

import idunno
from tests.cluster.harness import Cluster, CommandFailed, until
from tests.cluster.users import log_in
from tests.support.samples.wheels import wheel

pytestmark = pytest.mark.cluster
TALKER = """
import time
print("loaded")
def inner(row): return time.sleep(row["seconds"])
def outer(row): return inner(row)
def predict(batch: list[dict]):
    print("\\x1b]0;title\\x07", batch)
    return [outer(row) or 1 for row in batch]
"""


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def ana(cluster):
    with log_in(cluster, "ana") as client:
        yield client


@pytest.fixture
def talker(tmp_path):
    (tmp_path / "model.py").write_text(TALKER)
    return tmp_path


def log_with(client, model, text):
    def look():
        log = "\n".join(line.text for line in client.model_logs(model).lines)
        return log if text in log else None

    return until(look, f"{text} in the log")


def test_only_the_owner_reads_prints_and_whole_tracebacks(cluster, ana, talker):
    workers = {worker.node for worker in ana.deploy("talker", talker).workers}
    until(lambda: {line.node for line in ana.model_logs("talker").lines} == workers, "a line of each worker")
    with pytest.raises(idunno.IdunnoError):
        ana.predict("talker", {"name": "confidential"})
    log = log_with(ana, "talker", "KeyError")
    assert all(word in log for word in ("confidential", "in outer", "in inner"))
    assert log.replace("\n", "").isprintable()
    log_with(ana, "talker", "failed request: predict")  # the gateway's line, which may come last
    assert not ana.model_logs("talker", after=ana.model_logs("talker").cursor).lines
    assert not cluster.json("grep", "confidential")["matches"]
    with log_in(cluster, "ben") as ben:
        with pytest.raises(idunno.PermissionDenied):
            ben.model_logs("talker")
        ana.undeploy("talker")
        ben.deploy("talker", talker)
        assert "confidential" not in log_with(ben, "talker", "loaded")


def test_replayed_rows_are_not_logged(ana, talker):
    ana.deploy("replayed", talker)
    ana.predict("replayed", {"seconds": 0})
    info = ana.deploy("replayed", talker)
    assert info.replay.rows
    assert {line.version for line in ana.model_logs("replayed").lines if "seconds" in line.text} == {info.version - 1}


def test_a_timeout_leaves_the_stack(ana, talker):
    (talker / "model.toml").write_text("timeout = 1")
    ana.deploy("sleeper", talker, workers=1)
    with pytest.raises(idunno.IdunnoError):
        ana.predict("sleeper", {"seconds": 60})
    assert "line 4 in inner" in log_with(ana, "sleeper", "in outer")


def test_a_certain_failure_is_tried_once_and_shows_its_traceback(cluster, talker):
    (talker / "model.py").write_text(TALKER + "outer({})")
    with pytest.raises(CommandFailed, match=r"(?s)in outer.*in inner.*error: "):
        cluster.command("deploy", "broken", str(talker))
    assert [line["text"] for line in cluster.json("logs", "--model", "broken")["lines"]].count("loaded") == 1


def test_what_a_dying_load_prints_is_only_in_the_log(ana, talker):
    (talker / "model.py").write_text(TALKER + "import os\nprint('confidential')\nos._exit(3)")
    with pytest.raises(idunno.ModelFailed) as caught:
        ana.deploy("dying", talker)
    assert "confidential" in caught.value.__notes__[0]
    assert "confidential" not in repr(ana.model("dying"))


def test_a_failure_beside_an_env_file_gives_the_command_that_works(cluster, talker):
    (talker / "model.py").write_text(TALKER + "import os\nos.environ['TOKEN']")
    (talker / ".env").write_text("TOKEN=abcdefgh")
    with pytest.raises(CommandFailed) as caught:
        cluster.command("deploy", "configured", str(talker))
    assert cluster.json(*shlex.split(caught.value.error.splitlines()[-1])[1:])["state"] == "deployed"


def test_try_shows_prints_and_the_traceback_and_leaves_no_node(cluster, talker):
    with pytest.raises(CommandFailed, match=r"(?s)loaded.*in outer.*in inner.*error: "):
        cluster.command("try", str(talker), '{"minutes": 1}')
    assert not list(cluster.home.glob("try/*/idunno-cluster-*"))


def test_a_canarys_lines_outlast_its_rollback(ana, talker):
    ana.deploy("aborted", talker, workers=1)
    (talker / "model.py").write_text(TALKER + "print('chirp')")
    ana.deploy("aborted", talker, workers=1, canary=50)
    ana.rollback("aborted")
    log_with(ana, "aborted", "chirp")


def test_try_suggests_each_command_on_a_line_of_its_own(cluster, tmp_path):
    for name in ("one.py", "two.py"):
        (tmp_path / name).write_text(f"import flask\napp = flask.Flask(__name__)\n@app.get('/{name}')\ndef home(): ...")
    with pytest.raises(CommandFailed, match=r"\n  idunno try .*one:app\n  idunno try .*two:app"):
        cluster.command("try", str(tmp_path))


@pytest.mark.lengthy
def test_try_keeps_its_packages_and_runs_the_edited_code(cluster, talker, tmp_path_factory, monkeypatch):
    package = wheel(tmp_path_factory.mktemp("index"), "scaler", "1.2")
    for name, value in {"CONFIG_FILE": os.devnull, "NO_INDEX": "1", "FIND_LINKS": str(package.parent)}.items():
        monkeypatch.setenv(f"PIP_{name}", value)
    (talker / "requirements.txt").write_text("scaler")
    for edit in "ab":
        (talker / "model.py").write_text(
            f"import scaler\ndef predict(batch: list[dict]): return [scaler.VERSION + {edit!r}]"
        )
        assert cluster.command("try", str(talker), '{"x": 1}') == f'"1.2{edit}"\n'
        package.unlink(missing_ok=True)
