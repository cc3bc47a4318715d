"""Notifications from real nodes."""

import json
import zipfile

import pytest

import idunno
from tests.cluster.harness import Cluster, until
from tests.cluster.users import log_in
from tests.integration.features.notify.servers import serving

pytestmark = pytest.mark.cluster
MARK = "s3cr3t"


def test_a_killed_leader_is_reported_and_the_url_is_stored_nowhere(tmp_path):
    with serving() as (address, received), Cluster(3) as cluster:
        with idunno.connect(cluster.directory) as admin:
            good, bad = (admin.add_notification(f"http://{address}/{MARK}/{status}") for status in (200, 500))
            assert {one.name: bool(one.error) for one in admin.test_notifications()} == {good: False, bad: True}
            shown = cluster.command("notify", "ls")
            admin.remove_notification(bad)
        with log_in(cluster, "ana") as ana, pytest.raises(idunno.PermissionDenied):
            ana.notifications()
        shown += cluster.command("audit")
        assert "notify.remove" in shown
        assert MARK not in shown
        cluster.command("snapshot", str(tmp_path / "backup"))
        cluster.command("dump", str(tmp_path / "dump.zip"))
        with zipfile.ZipFile(tmp_path / "dump.zip") as dump:
            dump.extractall(tmp_path / "dump")

        received.clear()
        cluster.kill(leader := cluster.scheduler())
        (event,) = json.loads(until(lambda: received, "a message")[0].body)["events"]
        assert (event["state"], event["kind"], event["subject"]) == ("open", "node-failed", leader)

        cluster.down()
        files = [path for top in (cluster.directory, tmp_path) for path in top.rglob("*") if path.is_file()]
        assert [path for path in files if MARK.encode() in path.read_bytes()] == []
