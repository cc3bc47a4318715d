"""A FastAPI app with a database, on three nodes under load, through changes and failures."""

import http.client
import json
import secrets
import threading
import uuid
import zipfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import NamedTuple

import pytest

from tests.cluster.harness import Cluster, free_ports, until
from tests.cluster.users import log_in

pytestmark = pytest.mark.cluster
APP = """
import os, queue, time
import fastapi
from adbc_driver_postgresql import dbapi

print("connecting to", os.environ["DATABASE_URL"])
pool = queue.Queue()
for _ in range(2):
    pool.put(dbapi.connect(os.environ["DATABASE_URL"], autocommit=True))
app = fastapi.FastAPI()

def query(text, *values):
    connection = pool.get()
    try:
        with connection.cursor() as cursor:
            cursor.execute(text, values)
            return cursor.fetchall()[0]
    finally:
        pool.put(connection)
        time.sleep(0.1)  # so that a kill finds requests between their effect and their response

@app.post("/predict")
def predict(row: dict):
    spend, login = query("SELECT spend, current_user::text FROM features WHERE id = $1", row["id"])
    return {"spend": spend, "login": login, "release": os.environ["RELEASE"]}

@app.post("/feedback")
def feedback(row: dict):
    return query("INSERT INTO feedback VALUES ($1) RETURNING request", row["request"])
"""


class Outcome(NamedTuple):
    node: str
    route: str
    request: str
    status: int
    body: object


class Load:
    """Two clients for each route of each node."""

    def __init__(self, addresses):
        self.addresses, self.dead, self.outcomes = addresses, set(), []
        self._stop = threading.Event()

    @contextmanager
    def running(self):
        targets = [(node, route) for node in self.addresses for route in ("predict", "feedback")] * 2
        with ThreadPoolExecutor(len(targets)) as threads:
            clients = [threads.submit(self._send, *target) for target in targets]
            try:
                yield self
            finally:
                self._stop.set()
            for client in clients:
                client.result()

    def _send(self, node, route):
        while not self._stop.wait(0.005):
            request, was_dead = uuid.uuid4().hex, node in self.dead
            try:
                with closing(http.client.HTTPConnection(self.addresses[node], timeout=60)) as connection:
                    body = json.dumps({"id": 7, "request": request})
                    connection.request("POST", f"/web/churn/{route}", body, {"Content-Type": "application/json"})
                    response = connection.getresponse()
                    status, found = response.status, response.read()
            except (OSError, http.client.HTTPException) as error:
                status, found = 0, error
            if not (was_dead or node in self.dead):
                self.outcomes.append(
                    Outcome(node, route, request, status, json.loads(found) if status == 200 else found)
                )

    def wait_for(self, **fields):
        """Until each living node has given 20 such predictions in a row."""
        start = len(self.outcomes)

        def is_settled(node):
            assert self.failures("predict") == []
            bodies = [one.body for one in self.outcomes[start:] if (one.node, one.route) == (node, "predict")]
            return bodies[-20:] == [{"spend": 70, **fields}] * 20

        until(lambda: all(map(is_settled, self.addresses.keys() - self.dead)), f"answers with {fields}", timeout_s=90)

    def failures(self, *routes):
        return [one for one in self.outcomes if one.route in routes and one.status != 200]


def test_no_prediction_fails_no_insert_runs_twice_and_the_secret_is_in_no_file(postgres, db, tmp_path):
    passwords = {login: secrets.token_hex(12) for login in ("app_a", "app_b")}
    db.run("CREATE TABLE features AS SELECT 7::int8 id, 70 spend; CREATE TABLE feedback (request text)")
    for login, password in passwords.items():
        db.run(f"CREATE ROLE {login} LOGIN PASSWORD '{password}' IN ROLE pg_read_all_data, pg_write_all_data")
    (project := tmp_path / "project").mkdir()
    (project / "main.py").write_text(APP)
    (project / "requirements.txt").touch()
    options = {"route": "/predict", "secrets": ["DATABASE_URL"], "network": [postgres.port]}
    cluster = Cluster(3)
    addresses = {name: f"127.0.0.1:{free_ports(1)}" for name in cluster.names()}
    for name, address in addresses.items():
        cluster.configure(name, http=address)
    with cluster, log_in(cluster, "ana") as ana:
        cluster.json("network", "grant", "ana", str(postgres.port))
        ana.set_secret("DATABASE_URL", postgres.url(f"app_a:{passwords['app_a']}"))
        ana.deploy("churn", project, env={"RELEASE": "1"}, **options)
        with Load(addresses).running() as load:
            load.wait_for(login="app_a", release="1")
            assert ana.deploy("churn", project, env={"RELEASE": "2"}, **options).replay.rows
            load.wait_for(login="app_a", release="2")
            ana.set_secret("DATABASE_URL", postgres.url(f"app_b:{passwords['app_b']}"))
            until(lambda: not db.rows("SELECT pid FROM pg_stat_activity WHERE usename = 'app_a'"), "new processes")
            load.wait_for(login="app_b", release="2")
            assert load.failures("predict", "feedback") == []
            leader = cluster.scheduler()
            for victim in (next(name for name in cluster.names() if name != leader), None):
                load.dead.add(victim := victim or cluster.scheduler())
                cluster.kill(victim)
                load.wait_for(login="app_b", release="2")
                cluster.up()
                load.dead.clear()
                load.wait_for(login="app_b", release="2")
        assert load.failures("predict") == []
        inserted = Counter(request for (request,) in db.rows("SELECT request FROM feedback"))
        assert set(inserted.values()) == {1}
        assert all(one.request in inserted for one in load.outcomes if (one.route, one.status) == ("feedback", 200))

        cluster.look("dump", str(tmp_path / "dump.zip"))
        cluster.look("snapshot", str(tmp_path / "snapshot"), "--metadata-only")
        cluster.look("export", str(tmp_path / "cluster.toml"), "--models", str(tmp_path / "models"))
        with zipfile.ZipFile(tmp_path / "dump.zip") as dump:
            dump.extractall(tmp_path / "dump")
        log = cluster.look("logs", "--model", "churn")
        assert "connecting to" in log
        (tmp_path / "shown").write_text(log + cluster.look("audit") + cluster.look("models", "churn"))
        for name in cluster.names():
            cluster.kill(name)  # which also leaves the processes' folders
        for path in (*cluster.directory.rglob("*"), *tmp_path.rglob("*")):
            assert not (path.is_file() and any(one.encode() in path.read_bytes() for one in passwords.values())), path
