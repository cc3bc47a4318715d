"""What an app has written under the previous release, without a volume, outlasts the upgrade."""

from tests.cluster.harness import TOP, Cluster, free_ports, until
from tests.cluster.membership.old_releases import PREVIOUS_COMMIT, Mixed, old_release
from tests.cluster.volumes.writers import Notes


class Serving(Mixed):
    def up(self):
        place = ("--dir", str(self.directory), "--port", str(self.port), "--http", str(free_ports(self.nodes)))
        return self.old_command("up", "--nodes", str(self.nodes), *place)


def with_rows(cluster, folder):
    app = Notes(cluster, folder, "notes")
    cluster.old_command(*app.write_version())
    app.add()
    app.add()
    return app


def test_a_local_cluster_starts_its_app_with_the_rows_of_its_last_process(tmp_path):
    with Serving(1, old_release(PREVIOUS_COMMIT)) as cluster:
        app = with_rows(cluster, tmp_path)
        cluster.old_command("down", "--dir", str(cluster.directory))
        Cluster.up(cluster)
        app.assert_has_rows(has_moved=True)
        assert "unkept-data" not in [one["kind"] for one in cluster.json("status")["attention"]]


def test_an_app_gets_its_rows_back_at_the_end_of_a_rolling_upgrade(tmp_path):
    with Serving(3, old_release(PREVIOUS_COMMIT)) as cluster:
        app = with_rows(cluster, tmp_path)
        for name in cluster.names():
            cluster.restart(name, TOP)
        cluster.command("upgrade")
        until(lambda: app.first_answer("rows") == app.rows, "its rows")
