"""An app answers as under its own command, or `deploy` names the difference."""

import pandas as pd
import pytest
import requests

import idunno
from idunno.models.known.pythons import RANGE
from tests.cluster.harness import Cluster, is_listening, until
from tests.cluster.web.matrix.apps import APPS, FASTAPI, FLASK, QUEUED, RUN, main, script
from tests.cluster.web.matrix.servers import ROWS, own_server, responses, write

pytestmark = pytest.mark.cluster

IN_DEFAULT_RUN = ("weights-in-main", "guards")


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster, idunno.connect(str(cluster.directory)) as client:
        cluster.client, cluster.web = client, f"http://{cluster.json('members')[0]['http']}/web"
        yield cluster


@pytest.mark.sampled_in_ci
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.smoke if name in IN_DEFAULT_RUN else ()) for name in APPS]
)
def test_it_answers_as_under_its_own_command_or_the_difference_is_named(cluster, tmp_path, name):
    app, said, table = APPS[name], [], tmp_path / "rows.csv"
    with own_server(app, write(app, tmp_path / "own")) as port:
        cluster.client.deploy(name, write(app, tmp_path / "sent"), route="/predict", told=said.append, **app.options)
        until(lambda: is_listening(port), "the app's own server")
        own = responses(f"http://127.0.0.1:{port}", app.paths)
    online = responses(f"{cluster.web}/{name}", app.paths)
    pd.DataFrame({"x": range(ROWS)}).to_csv(table, index=False)
    cluster.command("infer", name, str(table), "--output", str(tmp_path / "scores.csv"))
    in_job = pd.read_csv(tmp_path / "scores.csv")["y"].tolist()

    # A machine without Podman also hears that it cannot build the container that is suggested.
    warnings = [line for line in said if line.startswith("warning:") and "Podman" not in line]
    if app.differs:
        assert online != own  # else the cell shows nothing
        seen = [line for line in warnings if f"it may run {app.differs}" not in line]  # that is read from the code
        assert [app.differs in line for line in seen] == [True]
        assert app.differs in cluster.command("models", name)
    else:
        assert (online, in_job, warnings) == (own, own[0], [])
    cluster.client.undeploy(name)


def test_another_python_is_named_and_so_is_a_version_that_answered_nothing(cluster, tmp_path):
    said, declared = [], {".python-version": "3.7.4\n"}
    cluster.client.deploy("old", write(script(FLASK, main(RUN), files=declared), tmp_path), told=said.append)
    assert ["3.7" in line and RANGE in line for line in said if line.startswith("warning:")] == [True]
    assert any("not tried" in line for line in said)
    assert "3.7" in cluster.command("models", "old")
    with pytest.raises(idunno.ModelFailed, match=rf"(?s)Mapping.*3\.7.*{RANGE}"):
        cluster.client.deploy("old", write(script(FLASK, "from collections import Mapping"), tmp_path))


@pytest.mark.parametrize("block", [f"raise SystemExit(2)\n{RUN}", f"if PORT < 0: {RUN}"])
def test_a_script_that_ends_without_a_server_fails_its_deploy(cluster, tmp_path, block):
    with pytest.raises(idunno.ModelFailed, match=r"app\.py.*Procfile"):
        cluster.client.deploy("ends", write(script(FLASK, main(block)), tmp_path))


@pytest.mark.parametrize("server", ["", "import socketserver\nsocketserver.TCPServer(('127.0.0.1', PORT), app)"])
def test_a_named_app_gets_the_block_that_it_needs(cluster, tmp_path, server):
    app = script(FLASK, "def score(x): return net[0] * x", main("net = [1]", "net[0] = 3", server), declared_in="")
    cluster.client.deploy("needs", write(app, tmp_path), web="app:app")
    assert responses(f"{cluster.web}/needs", ())[0][2] == 6


def test_a_handler_that_hangs_in_the_only_thread_has_its_process_replaced(cluster, tmp_path):
    hangs = "@app.get('/<int:seconds>')\ndef wait(seconds): return str(time.sleep(seconds))"
    app = script(FLASK, hangs, command="gunicorn app:app", files={"model.toml": "timeout = 1"})
    cluster.client.deploy("hangs", write(app, tmp_path))
    assert requests.get(f"{cluster.web}/hangs/1000", timeout=60).status_code == 504
    until(lambda: requests.get(f"{cluster.web}/hangs/0", timeout=60).ok, "a new process")


def test_a_drain_waits_for_threads_at_work_but_not_for_permanent_ones(cluster, tmp_path):
    jobs = """
        import concurrent.futures
        pool = concurrent.futures.ThreadPoolExecutor(1)
        class Slow:
            def put(self, seconds):
                time.sleep(seconds)
                print("finished", seconds)
        def poll():
            while True: time.sleep(1)
        threading.Thread(target=poll).start()
        threading.Thread(target=work, daemon=True).start()
        @app.post("/jobs")
        def submit():
            pool.submit(Slow().put, 8)
            threading.Thread(target=Slow().put, args=[9]).start()
            tasks.put((9, Slow()))
    """
    app = script(FASTAPI, QUEUED, jobs, command="uvicorn app:app")
    cluster.client.deploy("drains", write(app, tmp_path))
    assert requests.post(f"{cluster.web}/drains/jobs", timeout=60).ok
    cluster.command("restart", "drains", timeout_s=20)

    def finished():
        return [line.text for line in cluster.client.model_logs("drains").lines if line.text.startswith("finished")]

    until(lambda: len(finished()) == 3, "all three jobs")
