"""A volume's secondary on real nodes: losses of either node, and what keeps or refills it."""

import pytest

from tests.cluster.harness import until
from tests.cluster.volumes.forgetful import serving_cluster
from tests.cluster.volumes.writers import Notes

IN_DECLARED_PATH = """
def count(_):
    with open("data/count", "a") as file:
        return file.tell() + file.write("x")

STEPS["count"] = count
"""


@pytest.fixture(scope="module")
def cluster():
    with serving_cluster(3) as shared:
        yield shared


@pytest.fixture(scope="module")
def app(cluster, tmp_path_factory):
    app = Notes(cluster, tmp_path_factory.mktemp("app"), "notes")
    cluster.command("config", app.name, "--volume", "data")
    cluster.command(*app.write_version(IN_DECLARED_PATH))
    app.add()
    return app


def pair_of(app, *, without=""):
    """Its holder and secondary, once it has both."""

    def look():
        volume = app.volume()
        pair = volume["node"], volume["secondary"]
        return pair if all(pair) and without not in pair else None

    return until(look, "a secondary", timeout_s=90)


def received(app):
    """The identity of the secondary's folder."""
    return [path.stat().st_ctime_ns for path in app.cluster.directory.glob("n*/volumes/secondaries/*/cluster")]


def come_back(cluster, name):
    cluster.until_ports_are_free(name)
    cluster.start_node(name)
    until(lambda: all(one["state"] == "active" for one in cluster.members()), f"the return of {name}")


def test_a_deploy_keeps_the_secondary_and_it_takes_over_from_a_killed_holder(app, cluster):
    (holder, secondary), before = pair_of(app), received(app)
    app.add()
    cluster.command(*app.write_version(IN_DECLARED_PATH))
    app.add()
    count = app.call("count")
    assert (pair_of(app), received(app)) == ((holder, secondary), before)

    cluster.kill(holder)
    app.assert_has_rows(has_moved=True)
    assert (app.call("version"), app.call("count")) == (2, count + 1)
    assert pair_of(app, without=holder)[0] == secondary

    come_back(cluster, holder)
    until(lambda: not list((cluster.directory / holder).glob("volumes/notes.*")), "the removal of the old folder")
    assert not list((cluster.directory / holder).glob("discarded/**/notes.db"))


def test_a_lost_secondary_is_replaced_and_a_restore_fills_it_again(app, cluster):
    holder, secondary = pair_of(app)
    cluster.command("volume", "get", app.name, str(app.project.parent / "got"))
    copy, rows = cluster.json("volume", "show", app.name)["copies"][0]["number"], app.rows

    cluster.kill(secondary)
    process = app.first_answer("process")
    app.add()
    assert pair_of(app, without=secondary)[0] == holder
    assert app.call("process") == process
    come_back(cluster, secondary)

    cluster.command("volume", "restore", app.name, "--copy", str(copy), "--yes")
    app.rows = rows
    pair_of(app)
    cluster.kill(holder)
    app.assert_has_rows(has_moved=True)
    come_back(cluster, holder)
