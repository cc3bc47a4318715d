"""A command beside the app's limits, copies, sleep, deploys and failures."""

import json
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

from idunno.base.errors import Conflict, Unconfirmed
from tests.cluster.harness import until

pytestmark = pytest.mark.core


@pytest.mark.parametrize(
    ("script", "setting"),
    [
        ("tail /dev/zero", "--memory"),
        ("while :; do head -c 10000000 /dev/zero >> /tmp/large; usleep 50000; done", "sandbox_disk"),
        ("head -c 30000000 /dev/zero > data/large; sleep 999", "--volume-size"),
    ],
)
def test_at_a_limit_the_command_ends_and_the_app_serves_on(app, script, setting):
    before = app.identity()
    with pytest.raises(Unconfirmed, match=setting):
        app.sh(script)
    assert app.sh("sleep 1; rm -f /tmp/large data/large").exit_code == 0  # the node checks again meanwhile
    assert (app.identity(), app.get()) == (before, b"served\n")


def test_the_zombies_of_a_command_with_too_many_processes_do_not_end_the_app(new_app):
    app = new_app("unreaping")
    app.deploy("--command", "sh -c 'httpd -p 8080; exec sleep 1000'")
    before = app.identity()
    with pytest.raises(Unconfirmed, match="processes"):
        app.sh("for i in $(seq 2100); do sleep 999 & done; wait")
    assert int(app.sh("sleep 1; ps -o stat | grep -c Z").stdout) > 2000
    assert app.identity() == before
    app.admin.undeploy(app.name)


def test_the_memory_that_users_see_has_that_of_commands(app):
    def shown():
        gateway = app.cluster.members()[0]["http"]
        with urllib.request.urlopen(f"http://{gateway}/api/models/{app.name}/page", timeout=30) as response:
            processes = json.load(response)["processes"]
        return sum(app.admin.footprints()[app.name].memory.values()), sum(one["memory"] for one in processes)

    before = max(shown())
    with app.start("(head -c 50000000 /dev/zero; cat) | tail > /dev/null") as command:
        until(lambda: min(shown()) > before + 40e6, "the command's memory")
        command.stdin.close()
    until(lambda: max(shown()) < before + 10e6, "its end")


def test_a_copy_during_a_command_is_busy_and_the_command_goes_on(app, tmp_path):
    def newest_copy(name):
        app.sh(f"echo {name} > data/{name}")
        app.cluster.command("volume", "get", app.name, str(tmp_path / name))
        return max(app.cluster.json("volume", "show", app.name)["copies"], key=lambda one: one["number"])

    with app.sleeping() as command:
        assert newest_copy("during")["consistency"] == "busy"
        assert app.get() == b"served\n"
        assert app.sleepers() == 2
        assert not command.done()
    assert newest_copy("after")["consistency"] == "clean"


def test_a_deploy_ends_a_command_which_is_not_repeated_and_does_not_pass_for_done(app):
    with app.start("trap 'exit 0' TERM; echo once | tee -a data/runs; sleep 999 & wait") as command:
        assert command.stdout.readline() == b"once\n"
        app.deploy("--env", "RELEASE=2")
        assert command.wait() == 3
    assert app.sh("cat data/runs; echo $RELEASE").stdout == b"once\n2\n"


def test_a_command_waits_through_a_deploy_unless_its_timeout_ends_first(app):
    app.sh("touch data/slow")
    server = "sh -c 'test -e data/slow && rm data/slow && sleep 4; exec httpd -f -p 8080'"
    with ThreadPoolExecutor(1) as thread, app.sleeping() as old:
        deploy = thread.submit(app.deploy, "--command", server, "--env", "RELEASE=3")
        old.exception(60)
        assert app.cluster.run("exec", "--timeout", "1", app.name, "true").returncode == 1
        assert app.sh("echo $RELEASE").stdout == b"3\n"
        deploy.result()


def test_a_command_that_kills_its_container_has_an_unknown_outcome(new_app, engine):
    app = new_app("fragile")
    app.deploy("--command", "sh -c 'httpd -f -p 8080; exit 1'")
    with pytest.raises(Unconfirmed):
        app.sh("killall httpd; sleep 999")
    assert app.sh("wget -qO- localhost:8080").stdout == b"served\n"
    app.admin.undeploy(app.name)


def test_it_wakes_a_sleeper_keeps_it_awake_and_is_refused_by_a_stopped_app(new_app):
    def is_asleep():
        return app.cluster.json("models", app.name)["asleep"]

    app = new_app("sleeper")
    app.config("--sleep-after", "1s")
    app.deploy()
    until(is_asleep, "its sleep")
    assert app.sh("sleep 4; wget -qO- localhost:8080").stdout == b"served\n"
    until(is_asleep, "its sleep")
    app.admin.stop(app.name)
    with pytest.raises(Conflict):
        app.sh("true")
    app.admin.undeploy(app.name)


@pytest.mark.parametrize("killed", ["entry", "worker"])
def test_a_killed_node_ends_the_command_with_an_unknown_outcome(app, cluster, killed):
    node = "n1" if killed == "entry" else app.sh("true").node
    with app.start(f"echo once | tee -a data/{killed}; read line; echo cut >> data/{killed}") as command:
        assert command.stdout.readline() == b"once\n"
        cluster.kill(node)
        assert command.wait() == 3
    cluster.up()
    # The next command waits for the container.
    assert cluster.command("exec", app.name, "cat", f"data/{killed}", where=str(cluster.directory / node)) == "once\n"
