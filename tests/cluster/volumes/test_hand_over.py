"""Planned changes of a volume's holder are promotions, and fail no request."""

import os
import signal

from tests.cluster.harness import until
from tests.cluster.volumes.forgetful import serving_cluster
from tests.cluster.volumes.writers import Notes


def pair_of(app):
    def look():
        volume = app.volume()
        return (volume["node"], volume["secondary"]) if volume["secondary"] else None

    return until(look, "a secondary", timeout_s=90)


def promotions(cluster):
    return sum(one["action"] == "model.promote-secondary" for one in cluster.json("audit"))


def restart(cluster, name):
    os.kill(cluster.pid(name), signal.SIGTERM)
    until(lambda: name not in cluster.living(), f"the stop of {name}", timeout_s=60)
    cluster.until_ports_are_free(name)
    cluster.start_node(name)
    until(lambda: all(one["state"] == "active" for one in cluster.members()), f"the return of {name}")


def test_a_rolling_restart_and_a_move_fail_no_request_and_down_moves_nothing(tmp_path):
    with serving_cluster(3) as cluster:
        app = Notes(cluster, tmp_path, "notes")
        app.deploy()
        app.add()
        until(app.volume, "the volume of its first write")  # so this process has no mount

        # The holder stops, then the next one at once, and then the last node.
        left = set(cluster.names())
        while left:
            name = holder if (holder := app.volume()["node"]) in left else min(left)
            left.remove(name)
            app.ask_at(next(other for other in cluster.names() if other != name))
            with app.load("add", clients=1) as answered:
                restart(cluster, name)
            app.rows += len(answered)
            assert app.volume()["node"] != name

        (third,), before = set(cluster.names()) - set(pair_of(app)), promotions(cluster)
        with app.load("add", clients=1) as answered:
            cluster.command("volume", "move", app.name, third, "--yes")
        app.rows += len(answered)
        assert pair_of(app)[0] == third

        assert not cluster.down()["killed"]
        cluster.up()
        app.assert_has_rows(has_moved=True)
        assert (app.volume()["node"], promotions(cluster)) == (third, before + 1)
