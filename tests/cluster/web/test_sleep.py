"""An idle app sleeps, and a request wakes it."""

from pathlib import Path

import pytest
import requests

from tests.cluster.harness import Cluster, until

pytestmark = pytest.mark.cluster
APP = """
import os

def app(environ, start):
    os.makedirs("data", exist_ok=True)
    with open("data/notes.txt", "a+") as notes:
        notes.write(environ["QUERY_STRING"])
        notes.seek(0)
        start("200 OK", [])
        return [f"{os.getpid()} {notes.read()}".encode()]
"""


@pytest.fixture
def cluster():
    made = Cluster(1)
    made.configure(http_require_keys=True)
    with made:
        yield made


def test_an_app_with_a_volume_sleeps_and_only_an_accepted_request_wakes_it(cluster, tmp_path):
    (tmp_path / "main.py").write_text(APP)
    cluster.look("config", "notes", "--volume", "data", "--sleep-after", "1s")
    cluster.look("deploy", "notes", str(tmp_path), "--web", "main:app")
    key = cluster.json("token", "new", "--http", "ada", "--role", "admin", "--model", "*")["token"]
    address = until(lambda: cluster.members()[0]["http"], "the HTTP address")

    def add(note, key):
        return requests.get(f"http://{address}/web/notes/?{note}", headers={"X-API-Key": key}, timeout=30)

    def row_if_asleep():
        assert add("refused", "wrong").status_code == 401
        (row,) = cluster.json("models")
        return row if row["asleep"] else None

    first_pid, _ = until(lambda: add("one", key), "the key").text.split()
    row = until(row_if_asleep, "the sleep, among refused requests")
    assert (row["state"], row["sleep_after_s"]) == ("deployed", 1)
    assert row["wake_s"] > 0
    until(lambda: not Path("/proc", first_pid).exists(), "the exit of its process")
    assert "asleep" in cluster.look("models")
    ends = until(lambda: cluster.json("models", "notes")["process_ends"]["ends"], "the record of the end")
    assert (ends[0]["pid"], ends[0]["cause"]) == (int(first_pid), "sleep")
    assert row_if_asleep()

    second_pid, notes = add(",two", key).text.split()
    assert second_pid != first_pid
    assert notes == "one,two"
