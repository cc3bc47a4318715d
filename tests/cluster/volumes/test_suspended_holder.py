"""A holder that stands still, is replaced, and goes on as if nothing had happened."""

import http.client
import json
import signal
from contextlib import closing

from bench.apps.secondaries.machines import has_ended, send
from bench.support.online_load import family
from tests.cluster.harness import until
from tests.cluster.volumes.forgetful import serving_cluster
from tests.cluster.volumes.writers import Notes

NAMED_FILES = """
STEPS["put"] = lambda name: pathlib.Path("data", name).write_text("x")
STEPS["pid"] = lambda _: os.getpid()
STEPS["list"] = lambda _: sorted(os.listdir("data"))
"""


def begin(address, path):
    connection = http.client.HTTPConnection(address, timeout=90)
    connection.request("GET", f"/web/notes/{path}")
    return closing(connection)


def outcome(connection):
    response = connection.getresponse()
    return response.status, response.read()


def call(address, path):
    with begin(address, path) as connection:
        return outcome(connection)


def test_it_gives_no_stale_read_and_acknowledges_no_write(tmp_path):
    cluster = serving_cluster(3)
    cluster.real_children = True  # or its gateway would not be suspended with it
    with cluster:
        app = Notes(cluster, tmp_path, "notes")
        cluster.command("config", app.name, "--volume", "data")
        cluster.command(*app.write_version(NAMED_FILES))
        secondary = until(lambda: app.volume()["secondary"], "a secondary", timeout_s=90)
        holder, addresses = app.volume()["node"], {one["name"]: one["http"] for one in cluster.members()}
        old, new = addresses[holder], addresses[secondary]
        assert [call(address, "put/before")[0] for address in (new, old)] == [200, 200]

        folder, (node, *children) = cluster.directory / holder, family(cluster.pid(holder))
        pid = json.loads(call(old, "pid")[1])
        send([node, *children], signal.SIGSTOP)
        try:
            # The first may go to the old holder, on a link that has just been used.
            assert any(call(new, "put/meanwhile")[0] == 200 for _ in range(2))
            with begin(old, "list") as read, begin(old, "put/late") as write:
                send(children, signal.SIGCONT)  # without the node, which would end the app
                # On a slow machine, the volume's lease is over by now, and a helper ends the app.
                until(lambda: list(folder.glob("volumes/*/files/data/late")) or has_ended(pid), "the late write")
                send([node], signal.SIGCONT)
                (read_status, names), (write_status, _) = outcome(read), outcome(write)
        finally:
            send([node, *children], signal.SIGCONT)
        assert read_status == 502 or b"meanwhile" in names
        assert json.loads(call(old, "list")[1]) == ["before", *["late"] * (write_status == 200), "meanwhile"]
