"""An app with PostgreSQL through an operator's week: three nodes behind the guide's nginx, and
steady load at its host name. It has no domain, so it also runs the guide's node.toml. All runs in a
network namespace of its own."""

import json
import re
import threading
import time
import tomllib
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from types import SimpleNamespace

import pytest

import idunno
from tests.cluster import forks
from tests.cluster.harness import Cluster, until
from tests.cluster.users import log_in
from tests.connectors.postgres.server import Database, Postgres, environment
from tests.deploy.balancers import NGINX, SHOP_HOST, Client, Site, example, own_network
from tests.integration.features.notify.servers import serving

RECOVERY_S = 60
HEADERS = {"Host": SHOP_HOST, "Content-Type": "application/json"}
APP = """
import os, threading
import fastapi
from adbc_driver_postgresql import dbapi

THRESHOLD = float(os.environ.get("THRESHOLD", 0.5))
connection, lock = dbapi.connect(os.environ["DATABASE_URL"], autocommit=True), threading.Lock()
app = fastapi.FastAPI()

def query(text, *values):
    with lock, connection.cursor() as cursor:
        cursor.execute(text, values or None)
        return cursor.fetchall()[0][0]

@app.post("/predict")
def predict(row: dict):
    query("INSERT INTO requests VALUES ($1) RETURNING id", row["id"])
    return {"release": RELEASE, "threshold": THRESHOLD}

@app.get("/health")
def health():
    return HEALTH
"""


class Load:
    """Clients that never retry: three predict, and one polls the health path."""

    def __init__(self, site):
        self._site, self._stop = site, threading.Event()
        self.answers, self.acknowledged, self.failures, self.failed_at = [], [], [], 0.0

    @contextmanager
    def running(self):
        with ThreadPoolExecutor(4) as threads:
            clients = [
                threads.submit(self._send, *route) for route in [("POST", "/predict")] * 3 + [("GET", "/health")]
            ]
            try:
                yield self
            finally:
                self._stop.set()
            for client in clients:
                client.result()

    def _send(self, method, path):
        with closing(Client(self._site.ca_file, "127.0.0.1", NGINX)) as client:
            while not self._stop.wait(0.03):
                row = {"id": uuid.uuid4().hex} if method == "POST" else None
                status, body = client.send(method, path, row, **HEADERS)
                if status != 200:
                    self.failures.append((path, status, body))
                    self.failed_at = time.monotonic()
                elif row:
                    self.answers.append(json.loads(body))
                    self.acknowledged.append(row["id"])

    def expect(self, **answer):
        """The next predictions have this answer, and no request has failed so far."""
        start = len(self.answers) + 3  # those in flight may be older
        until(lambda: self.failures or len(self.answers) > start + 100, "predictions")
        assert self.failures == []
        assert all(one == answer for one in self.answers[start:])


@pytest.fixture
def drill(tmp_path, monkeypatch):
    monkeypatch.setattr(forks, "is_enabled", lambda: False)  # their server is in another namespace
    for name, value in environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    with own_network(), ExitStack() as stack:
        cluster = Cluster(3)
        settings = example("toml", "guides/access.md")
        for name in cluster.names():  # a loopback address in `http` would have no TLS
            cluster.configure(name, **tomllib.loads(settings.replace("0.0.0.0", f"10.0.0.{name[1:]}")))
        site = Site(stack.enter_context(cluster), tmp_path)
        stack.enter_context(site.nginx(lambda text: re.sub(r"server \S+(\d):443", r"server 10.0.0.\1:8443", text)))
        until(lambda: site.status("127.0.0.1", NGINX) == 200, "nginx")
        webhook, received = stack.enter_context(serving())
        cluster.look("notify", "add", f"http://{webhook}/200")
        ada, bea = (stack.enter_context(log_in(cluster, name)) for name in ("ada", "bea"))
        yield SimpleNamespace(site=site, postgres=stack.enter_context(Postgres()), received=received, ada=ada, bea=bea)


@pytest.mark.parametrize(
    ("health", "is_long"), [('query("SELECT 1")', False), ('query("SELECT 1")', True), ('"up"', False)]
)
def test_only_the_restart_of_the_database_fails_requests(drill, tmp_path, health, is_long):
    cluster, postgres, ada, bea = drill.site.cluster, drill.postgres, drill.ada, drill.bea

    def project(release, health=health):
        (folder := tmp_path / "project").mkdir(exist_ok=True)
        (folder / "requirements.txt").touch()
        (folder / "main.py").write_text(APP.replace("RELEASE", str(release)).replace("HEALTH", health))
        return folder

    def events():
        """Without the notice of the refused version, which is not urgent."""
        sent = [event for request in drill.received for event in json.loads(request.body)["events"]]
        others = [event for event in sent if (event["kind"], event["level"]) != ("model-unready", "soon")]
        return [(event["state"], event["title"]) for event in others if event["state"] != "test"]

    with closing(Database(postgres.url())) as db:
        db.run("CREATE TABLE requests (id text); CREATE ROLE app LOGIN SUPERUSER PASSWORD 'made-up-password'")
    cluster.look("network", "grant", "ada", str(postgres.port))
    ada.set_secret("DATABASE_URL", postgres.url("app:made-up-password"))
    ada.set_config("shop", env={"THRESHOLD": "0.2"}, secrets=["DATABASE_URL"], network=[postgres.port])
    ada.set_config("shop", workers=3, memory="1GB", health="/health", keep_logs=True)
    cluster.look("config", "shop", "--host", SHOP_HOST, "--public")
    ada.deploy("shop", project(1))

    with Load(drill.site).running() as load:
        load.expect(release=1, threshold=0.2)
        ada.deploy("shop", project(2))
        load.expect(release=2, threshold=0.2)
        ada.set_config("shop", env={"THRESHOLD": "0.3"})
        load.expect(release=2, threshold=0.3)
        with pytest.raises(idunno.ModelFailed):
            ada.set_config("shop", env={"THRESHOLD": "0,4"})
        load.expect(release=2, threshold=0.3)
        ada.set_config("shop", env={"THRESHOLD": "0.4"})
        cluster.look("owner", "transfer", "--all-of", "ada", "--to", "bea")
        load.expect(release=2, threshold=0.4)
        cluster.look("users", "revoke", "ada", "--yes")
        load.expect(release=2, threshold=0.4)
        with pytest.raises(idunno.ModelFailed, match="/health"):
            bea.deploy("shop", project(3, health="1 / 0"))
        load.expect(release=2, threshold=0.4)
        assert events() == []

        postgres.kill()
        if is_long:
            until(events, "the alarm", timeout_s=RECOVERY_S)
        postgres.start()
        started_at = time.monotonic()
        until(lambda: len(events()) > 1, "the all-clear", timeout_s=3 * RECOVERY_S)
        recovery_s, failed = load.failed_at - started_at, len(load.failures)
        print(f"{len(load.answers)} predictions, {failed} failed requests, recovery {recovery_s:.0f} s: {events()}")  # noqa: T201
        assert 0 < recovery_s < RECOVERY_S
        load.failures.clear()
        load.expect(release=2, threshold=0.4)
        assert [state for state, _ in events()] == ["open", "closed"]

    with closing(Database(postgres.url())) as db:
        inserted = Counter(request for (request,) in db.rows("SELECT id FROM requests"))
    assert set(inserted.values()) == {1}
    assert inserted.keys() >= set(load.acknowledged)
    assert "POST /predict" in cluster.look("logs", "--model", "shop")
    assert not any(path.is_file() and b"made-up-password" in path.read_bytes() for path in cluster.directory.rglob("*"))
